//! Runs the commands of `commands.txt`, and compares their output with the lines below each one. `…` there stands for any text, and
//! the number of spaces does not count. The last line has the exit status unless it is 0.

use super::shop::{Shop, assert_inert};

const TRANSCRIPT: &str = include_str!("commands.txt");
/// `operations`, `membership`, `targets` and `migration` run these, as they need nodes of their own.
const RUN_ELSEWHERE: [&str; 35] = [
    "cluster apply",
    "topic resize",
    "topic spread",
    "cluster layout",
    "cluster add-broker",
    "cluster rebalance",
    "cluster decommission",
    "cluster retire-broker",
    "cluster cancel",
    "context list",
    "context show",
    "context add",
    "context select",
    "context unselect",
    "context remove",
    "cluster drain",
    "migrate plan",
    "migrate start",
    "migrate status",
    "migrate undo",
    "migrate finish",
    "cluster up",
    "cluster status",
    "cluster kill-leader",
    "cluster kill",
    "cluster stop",
    "cluster start",
    "cluster restart",
    "cluster down",
    "cluster finish-upgrade",
    "member add",
    "member promote",
    "member demote",
    "member remove",
    "member replace",
];

fn matches(pattern: &str, line: &str) -> bool {
    let squeezed = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let (pattern, line) = (squeezed(pattern), squeezed(line));
    let Some((first, rest)) = pattern.split_once('…') else { return pattern == line };
    let (middle, last) = rest.rsplit_once('…').unwrap_or(("", rest));
    let inner = line.strip_prefix(first).and_then(|line| line.strip_suffix(last));
    inner
        .and_then(|inner| middle.split('…').try_fold(inner, |rest, part| Some(rest.split_once(part)?.1)))
        .is_some()
}

fn entries() -> impl Iterator<Item = (&'static str, &'static str)> {
    TRANSCRIPT.split("$ raftmq ").skip(1).map(|entry| entry.split_once('\n').unwrap())
}

#[test]
fn commands_print_what_the_transcript_says() {
    let mut shop = Shop::start();
    std::fs::write(shop.folder.path("lines.txt"), "\u{feff}one\r\n\r\ntwo\r\n").unwrap();
    std::fs::write(
        shop.folder.path("lines.json"),
        "{\"body\": {\"n\": 1}, \"tag\": \"t\", \"properties\": {\"amount\": 70}}\n{\"bdy\": 2}\n",
    )
    .unwrap();
    let mut differences = Vec::new();
    for (command, expected) in entries() {
        if command.starts_with("group mode") {
            shop.pop_orders();
        }
        let is_client = command.starts_with("message send") || command.starts_with("message receive");
        let place = if is_client {
            format!("--namesrv {}", shop.group.name_servers())
        } else {
            format!("--addr {}", shop.address)
        };
        let expected: Vec<_> = expected.trim().lines().collect();
        let run = || {
            let (status, output) = shop.folder.run(&format!("{command} {place}"));
            assert_inert(&output);
            let status = (status != 0).then(|| format!("[{status}]"));
            output.trim_end().lines().map(str::to_owned).chain(status).collect::<Vec<_>>()
        };
        let is_expected = |lines: &[String]| {
            lines.len() == expected.len() && expected.iter().zip(lines).all(|(own, line)| matches(own, line))
        };
        let mut lines = run();
        // A follower shows a message a moment after the leader has acknowledged it.
        let is_query = [" list", " show", " overview", " brokers", " in-flight", " timeline", " retries"]
            .iter()
            .any(|verb| command.contains(verb));
        for _ in (0..50).take_while(|_| is_query) {
            if is_expected(&lines) {
                break;
            }
            std::thread::sleep(std::time::Duration::from_millis(200));
            lines = run();
        }
        if !is_expected(&lines) {
            differences.push(format!(
                "$ raftmq {command}\n{}\nexpected:\n{}",
                lines.join("\n"),
                expected.join("\n")
            ));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
    shop.folder.expect("completion bash", 0, "step-down");
}

#[test]
fn transcript_has_every_documented_command() {
    let page = include_str!("../../../../docs/reference/cli.md");
    let (_, commands) = page.split_once("\n## Tasks").unwrap();
    let items = commands.lines().filter(|line| line.starts_with(['|', '*']) && !line.starts_with("| task"));
    let mut documented: Vec<_> = items.filter_map(|line| line.split('`').nth(1)).collect();
    // These commands have no transcript, but tests of their own.
    let untranscribed = ["status", "backup", "restore", "log", "completion"];
    documented.retain(|usage| !untranscribed.iter().any(|name| usage.starts_with(name)));
    assert!(documented.len() > 40);
    for usage in documented {
        let command = usage.split(' ').take(2).collect::<Vec<_>>().join(" ");
        assert!(
            RUN_ELSEWHERE.contains(&&*command) || entries().any(|(line, _)| line.starts_with(&command)),
            "{command}"
        );
    }
}
