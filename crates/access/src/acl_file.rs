//! Reads a `plain_acl.yml`, and reports on each of its lines.
//!
//! Values are taken as they are typed, so a secret such as `012345` or `no` is not mistaken for a number or a switch.

use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::str::Chars;

use yaml_rust2::parser::{Event, Parser};
use yaml_rust2::scanner::TScalarStyle;

use crate::address::AddressPattern;
use crate::editor::{check_secret, check_user_name};
use crate::plain_acl::{PlainAccount, PlainAcl, PlainPermission};

const FILE_BYTES_MAX: usize = 8 << 20;
const DEPTH_MAX: usize = 8;
/// Limits the values and bytes that aliases add, as each can repeat a whole list.
const ALIASED_SIZE_MAX: usize = FILE_BYTES_MAX;
const ACCOUNT_KEYS: &str = "accessKey, secretKey, whiteRemoteAddress, admin, defaultTopicPerm, defaultGroupPerm, topicPerms or groupPerms";

/// The meaning of one line, or its problem. It never contains a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LineReport {
    pub line: usize,
    pub is_error: bool,
    pub text: String,
}

impl fmt::Display for LineReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}{}", self.line, if self.is_error { "error: " } else { "" }, self.text)
    }
}

/// Returns the text of a file in UTF-8 or UTF-16. Other bytes, as in comments in GBK, become U+FFFD.
pub fn decode_text(bytes: &[u8]) -> String {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&bytes.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>())
    };
    match bytes {
        [0xFF, 0xFE, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xFE, 0xFF, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [1..=0x7F, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0, 1..=0x7F, ..] => utf16(bytes, u16::from_be_bytes),
        [0xEF, 0xBB, 0xBF, rest @ ..] | rest => String::from_utf8_lossy(rest).into_owned(),
    }
}

/// Returns the content of the file unless a line has an error, and the reports in the order of the lines.
pub fn read_acl_file(text: &str) -> (Option<PlainAcl>, Vec<LineReport>) {
    let mut reader = Reader::default();
    match parse_tree(text) {
        Ok(root) => reader.read_root(&root),
        Err((line, problem)) => reader.report(line, Err(problem)),
    }
    reader.reports.sort_by_key(|report| report.line);
    (reader.reports.iter().all(|report| !report.is_error).then_some(reader.acl), reader.reports)
}

struct Node {
    line: usize,
    /// The number of values and bytes in the node.
    size: usize,
    value: Value,
}

enum Value {
    /// An absent value is an empty text.
    Text(String),
    List(Vec<Rc<Node>>),
    /// Keys and values alternate.
    Map(Vec<Rc<Node>>),
}

type Problem = (usize, String);

struct TreeParser<'a> {
    events: Parser<Chars<'a>>,
    anchors: BTreeMap<usize, Rc<Node>>,
    aliased_size: usize,
}

fn parse_tree(text: &str) -> Result<Rc<Node>, Problem> {
    if text.len() > FILE_BYTES_MAX {
        return Err((
            1,
            format!("the file has more than {} MiB: split it into several files", FILE_BYTES_MAX >> 20),
        ));
    }
    // The parser takes this character for the end of the file, and would drop the rest.
    if let Some(at) = text.find('\0') {
        return Err((text[..=at].lines().count(), "the file is not text: save the file as UTF-8".to_owned()));
    }
    let mut parser =
        TreeParser { events: Parser::new_from_str(text), anchors: BTreeMap::new(), aliased_size: 0 };
    let root = parser.next_node(0)?.ok_or((1, "the file has no accounts".to_owned()))?;
    match parser.next_node(0)? {
        Some(second) if second.size > 1 => Err((
            second.line,
            "a second YAML document begins here, but only one is allowed: remove the line with ---"
                .to_owned(),
        )),
        _ => Ok(root),
    }
}

impl TreeParser<'_> {
    /// Returns the next value, or `None` at the end of the enclosing one.
    fn next_node(&mut self, depth: usize) -> Result<Option<Rc<Node>>, Problem> {
        let (event, line) = loop {
            let (event, marker) = self.events.next_token().map_err(|error| {
                let advice = "indent with spaces, put a space after each colon, and quote values that begin with *, {, @ or %";
                (error.marker().line(), format!("this is not YAML ({}): {advice}", error.info()))
            })?;
            if !matches!(event, Event::StreamStart | Event::DocumentStart | Event::DocumentEnd) {
                break (event, marker.line());
            }
        };
        let (value, anchor) = match event {
            _ if depth > DEPTH_MAX => return Err((line, "the values are nested too deeply".to_owned())),
            Event::Scalar(text, TScalarStyle::Plain, anchor, _) if text == "~" || text == "null" => {
                (Value::Text(String::new()), anchor)
            }
            Event::Scalar(text, _, anchor, _) => (Value::Text(text), anchor),
            Event::SequenceStart(anchor, _) => (Value::List(self.children(depth)?), anchor),
            Event::MappingStart(anchor, _) => (Value::Map(self.children(depth)?), anchor),
            Event::Alias(anchor) => {
                let node = self.anchors.get(&anchor).cloned();
                self.aliased_size += node.as_ref().map_or(0, |node| node.size);
                let node = node.filter(|_| self.aliased_size <= ALIASED_SIZE_MAX);
                return node.map(Some).ok_or((
                    line,
                    "this alias refers to itself, or expands to too many values: write the values out"
                        .to_owned(),
                ));
            }
            _ => return Ok(None),
        };
        let size = 1 + match &value {
            Value::Text(text) => text.len(),
            Value::List(children) | Value::Map(children) => children.iter().map(|child| child.size).sum(),
        };
        let node = Rc::new(Node { line, size, value });
        if anchor > 0 {
            self.anchors.insert(anchor, node.clone());
        }
        Ok(Some(node))
    }

    fn children(&mut self, depth: usize) -> Result<Vec<Rc<Node>>, Problem> {
        std::iter::from_fn(|| self.next_node(depth + 1).transpose()).collect()
    }
}

impl Node {
    fn text(&self) -> Result<&str, String> {
        match &self.value {
            // Without the space, the line continues the value above it, and an error about that value would quote the secret.
            Value::Text(text) if text.contains("secretKey:") => {
                Err("put a space after the colon of secretKey".to_owned())
            }
            Value::Text(text) => Ok(text),
            _ => Err("expected a single value".to_owned()),
        }
    }

    /// Returns the items of a list. A single value counts as a list of one.
    fn items(&self) -> Vec<&Self> {
        let items = match &self.value {
            Value::List(items) => items.iter().map(|item| &**item).collect(),
            _ => vec![self],
        };
        items.into_iter().filter(|item| item.size > 1).collect()
    }
}

#[derive(Default)]
struct Reader {
    acl: PlainAcl,
    reports: Vec<LineReport>,
    /// The first line of each account.
    account_lines: BTreeMap<String, usize>,
}

impl Reader {
    fn report(&mut self, line: usize, meaning: Result<String, String>) {
        let is_error = meaning.is_err();
        self.reports.push(LineReport { line, is_error, text: meaning.unwrap_or_else(|problem| problem) });
    }

    /// Returns the line, the key and the value of each entry of a map.
    fn entries<'a>(&mut self, map: &'a Node, expected: &str) -> Vec<(usize, &'a str, &'a Node)> {
        let Value::Map(children) = &map.value else {
            self.report(map.line, Err(format!("expected a key with a colon and a space: {expected}")));
            return Vec::new();
        };
        let mut entries = BTreeMap::new();
        for [key, value] in children.as_chunks().0 {
            let name = key.text().unwrap_or_default().trim();
            if let Some((earlier, ..)) = entries.insert(name, (key.line, name, &**value)) {
                self.report(
                    key.line,
                    Err(format!(
                        "line {earlier} has the same key: remove one of the two lines, or begin another \
                         account with a dash"
                    )),
                );
            }
        }
        entries.into_values().collect()
    }

    fn read_root(&mut self, root: &Node) {
        let expected = "accounts or globalWhiteRemoteAddresses";
        for (line, key, value) in self.entries(root, expected) {
            match key {
                "globalWhiteRemoteAddresses" => {
                    self.report(line, Ok("the trusted addresses replace the earlier ones".to_owned()));
                    let meaning = |list: &str| format!("requests from {list} are not checked at all");
                    self.acl.trusted_addresses = Some(self.read_addresses(value, meaning));
                }
                "accounts" => value.items().into_iter().for_each(|account| self.read_account(account)),
                "dataVersion" => {
                    self.report(line, Ok("ignored: the broker group keeps its own version number".to_owned()))
                }
                _ => self.report(line, Err(format!("unknown key: expected {expected}"))),
            }
        }
    }

    fn read_addresses(&mut self, value: &Node, meaning: impl Fn(&str) -> String) -> Vec<AddressPattern> {
        let mut all = Vec::new();
        for item in value.items() {
            let parsed =
                item.text().and_then(|text| Ok((AddressPattern::parse_list(text)?, meaning(text.trim()))));
            self.report(
                item.line,
                parsed.map(|(patterns, meaning)| {
                    all.extend(patterns);
                    meaning
                }),
            );
        }
        all
    }

    fn read_permissions(&mut self, value: &Node, kind: &str) -> Vec<(String, PlainPermission)> {
        let mut all = Vec::new();
        for item in value.items() {
            let parsed = item.text().and_then(PlainPermission::parse_named);
            self.report(
                item.line,
                parsed.map(|(name, permission)| {
                    all.push((name.clone(), permission));
                    format!("  {kind} {name}: {permission}")
                }),
            );
        }
        all
    }

    fn read_account(&mut self, node: &Node) {
        let (mut account, entries) = (PlainAccount::default(), self.entries(node, ACCOUNT_KEYS));
        for (line, key, value) in entries.iter().copied() {
            match key {
                "whiteRemoteAddress" => {
                    let meaning = |list: &str| {
                        format!("  needs no signature from {list}; its permissions still apply there")
                    };
                    account.trusted_addresses = Some(self.read_addresses(value, meaning));
                }
                "topicPerms" => account.topics = Some(self.read_permissions(value, "topic")),
                "groupPerms" => account.groups = Some(self.read_permissions(value, "group")),
                _ => self.report(line, read_single_value(&mut account, key, value)),
            }
        }
        let Some(line) = entries.iter().map(|(line, ..)| *line).min() else { return };
        if let Some(missing) = ["accessKey", "secretKey"]
            .into_iter()
            .find(|needed| entries.iter().all(|(_, key, _)| key != needed))
        {
            return self.report(line, Err(format!("this account has no {missing}")));
        }
        match self.account_lines.get(&account.access_key) {
            Some(first) => {
                self.report(line, Ok(format!("ignored, as in RocketMQ: line {first} has the same account")))
            }
            None => {
                self.account_lines.insert(account.access_key.clone(), line);
                self.acl.accounts.push(account);
            }
        }
    }
}

/// Stores the value of a key in the account, and returns its meaning.
fn read_single_value(account: &mut PlainAccount, key: &str, value: &Node) -> Result<String, String> {
    let permission = || match value.text()?.trim() {
        "" => Ok(PlainPermission::default()),
        text => PlainPermission::parse(text),
    };
    Ok(match key {
        "accessKey" => {
            value.text()?.trim().clone_into(&mut account.access_key);
            check_user_name(&account.access_key)?;
            format!("user {}", account.access_key)
        }
        "secretKey" => {
            let secret = value.text()?;
            check_secret(secret)?;
            if secret.contains(char::REPLACEMENT_CHARACTER) {
                return Err("the secret is not in UTF-8: save the file as UTF-8".to_owned());
            }
            account.secret_key = Some(secret.to_owned());
            let has_spaces_around = secret.trim() != secret;
            format!(
                "  a secret of {} characters{}",
                secret.chars().count(),
                if has_spaces_around { ", spaces at its ends included" } else { "" }
            )
        }
        "admin" => {
            account.is_admin = match value.text()?.trim().to_ascii_lowercase().as_str() {
                "true" | "yes" | "on" => true,
                "false" | "no" | "off" | "" => false,
                _ => return Err("expected true or false".to_owned()),
            };
            if account.is_admin { "  a super user, whom no permission restricts" } else { "  no super user" }
                .to_owned()
        }
        "defaultTopicPerm" => format!("  other topics: {}", account.default_topic.insert(permission()?)),
        "defaultGroupPerm" => format!("  other groups: {}", account.default_group.insert(permission()?)),
        _ => return Err(format!("unknown key: expected {ACCOUNT_KEYS}")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "\
globalWhiteRemoteAddresses:
  - 10.10.103.*
accounts:
  # The first account.
  - accessKey: shop
    secretKey: 0012345
    whiteRemoteAddress:
    admin: false
    defaultTopicPerm: DENY
    topicPerms:
      - orders=PUB|SUB
    groupPerms:
      - billing=SUB
  - accessKey: boss
    secretKey: 'hunter two'
    whiteRemoteAddress: 192.168.1.{1,2}
    admin: true
";

    #[test]
    fn each_line_is_reported_without_secrets() {
        let (acl, reports) = read_acl_file(FILE);
        let accounts = acl.unwrap().accounts;
        assert_eq!((accounts[0].secret_key.as_deref(), accounts[1].is_admin), (Some("0012345"), true));
        assert_eq!(
            reports.iter().map(|report| report.line).collect::<Vec<_>>(),
            [1, 2, 5, 6, 8, 9, 11, 13, 14, 15, 16, 17]
        );
        assert_eq!(reports[6].to_string(), "11:   topic orders: PUB|SUB");
        assert!(!format!("{reports:?}{accounts:?}").contains("hunter"));
    }

    #[test]
    fn file_is_read_as_editors_save_it() {
        let utf16 = |unit: fn(u16) -> [u8; 2]| {
            format!("\u{feff}{FILE}").encode_utf16().flat_map(unit).collect::<Vec<_>>()
        };
        for bytes in [
            format!("\u{feff}{}", FILE.replace('\n', "\r\n")).into_bytes(),
            FILE.replace('\n', "  \r").into_bytes(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
            utf16(u16::to_le_bytes).split_off(2),
            utf16(u16::to_be_bytes).split_off(2),
            [b"# \xd6\xd0\xce\xc4\n---\n", FILE.trim_end().as_bytes()].concat(),
            format!("{FILE}dataVersion:\n- counter: 3\n  timestamp: 9\n---\n").into_bytes(),
        ] {
            let (acl, reports) = read_acl_file(&decode_text(&bytes));
            assert!(acl == read_acl_file(FILE).0, "{reports:?}");
        }
    }

    #[test]
    fn mistake_is_reported_at_its_line_and_nothing_is_read() {
        for (good, bad, line, words) in [
            ("DENY", "deny", 9, "expected PUB, SUB"),
            ("orders=PUB|SUB", "orders", 11, "NAME=PUB"),
            ("orders=", "../orders=", 11, "is not a name"),
            ("topicPerms", "topicPerm", 10, "unknown key"),
            ("10.10.103.*", "10.10.103", 2, "is not an address"),
            ("10.10.103.*", "*", 2, "quote values"),
            ("    admin: false", "\tadmin: false", 8, "indent with spaces"),
            ("  - accessKey: boss", "    accessKey: boss", 14, "the same key"),
            ("    secretKey: 0012345\n", "", 5, "no secretKey"),
            ("    secretKey: 0012345", "     secretKey:0012345", 5, "space after the colon"),
            ("admin: true", "admin: \0", 17, "not text"),
        ] {
            let (acl, reports) = read_acl_file(&FILE.replace(good, bad));
            let is_expected =
                |report: &LineReport| report.is_error && report.line == line && report.text.contains(words);
            assert!(acl.is_none() && reports.iter().any(is_expected), "{bad}: {reports:?}");
            assert!(!format!("{reports:?}").contains("0012345"));
        }
    }

    #[test]
    fn nested_aliases_and_lists_are_bounded() {
        let levels: String = (1..40).map(|at| format!("k{at}: &a{at} [*a{0}, *a{0}]\n", at - 1)).collect();
        for text in [format!("k0: &a0 x\n{levels}"), "- ".repeat(100_000), "[".repeat(100_000), String::new()]
        {
            assert!(read_acl_file(&text).0.is_none());
        }
    }
}
