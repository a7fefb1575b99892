//! Actions, resources, and the rules that allow or deny them. The names and the precedence are those of RocketMQ's ACL 2.0.
//!
//! The encodings of these types are in logs and checkpoints, so variants and fields keep their order.

use std::fmt;
use std::net::IpAddr;

use raftmq_message::topic::{GROUP_NAME_LEN_MAX, group_of_retry_topic, has_light_prefix};
use serde::{Deserialize, Serialize};

use crate::address::AddressPattern;
use crate::quoted;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Pub,
    Sub,
    Create,
    Update,
    Delete,
    Get,
    List,
}

/// A set of actions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Actions(u8);

impl Actions {
    const EACH: [Action; 7] =
        [Action::Pub, Action::Sub, Action::Create, Action::Update, Action::Delete, Action::Get, Action::List];
    pub const ALL: Self = Self::of(&Self::EACH);

    pub const fn of(mut actions: &[Action]) -> Self {
        let mut bits = 0;
        while let [action, rest @ ..] = actions {
            (bits, actions) = (bits | 1 << *action as u8, rest);
        }
        Self(bits)
    }

    /// Parses names such as `Pub` and `All`, in any case.
    ///
    /// # Errors
    /// A name is unknown, or there is none.
    pub fn parse<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<Self, String> {
        let expected = "expected All, Pub, Sub, Create, Update, Delete, Get or List";
        let mut bits = 0;
        for name in names.into_iter().map(str::trim) {
            let action =
                Self::EACH.into_iter().find(|action| format!("{action:?}").eq_ignore_ascii_case(name));
            bits |= match action {
                Some(action) => Self::of(&[action]).0,
                None if name.eq_ignore_ascii_case("All") => Self::ALL.0,
                None => return Err(format!("there is no action {}: {expected}", quoted(name))),
            };
        }
        if bits == 0 { Err(format!("no action is given: {expected}")) } else { Ok(Self(bits)) }
    }

    pub fn contains(self, action: Action) -> bool {
        self.0 & 1 << action as u8 != 0
    }

    pub fn iter(self) -> impl Iterator<Item = Action> {
        Self::EACH.into_iter().filter(move |action| self.contains(*action))
    }

    pub fn names(self) -> Vec<String> {
        if self == Self::ALL {
            vec!["All".to_owned()]
        } else {
            self.iter().map(|action| format!("{action:?}")).collect()
        }
    }

    /// Returns these actions with `Sub` in place of `Pub`.
    pub fn sub_for_pub(self) -> Self {
        let (publish, subscribe) = (Self::of(&[Action::Pub]).0, Self::of(&[Action::Sub]).0);
        if self.0 & publish == 0 { self } else { Self(self.0 & !publish | subscribe) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ResourceKind {
    Cluster,
    /// RocketMQ accepts rules for namespaces, but no request asks for one.
    Namespace,
    Topic,
    Group,
}

/// The object of a request. An empty name stands for all of a kind, which only a rule for all of them matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resource<'a> {
    pub kind: ResourceKind,
    pub name: &'a str,
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = if self.name.is_empty() { "*" } else { self.name };
        write!(
            f,
            "{:?}:{}",
            self.kind,
            name.chars().take(GROUP_NAME_LEN_MAX).flat_map(char::escape_debug).collect::<String>()
        )
    }
}

/// The resources to which a rule applies: `*`, `Topic:*`, `Topic:prefix*` or `Topic:name`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ResourcePattern {
    is_prefix: bool,
    /// `None` for all kinds.
    kind: Option<ResourceKind>,
    name: String,
}

impl ResourcePattern {
    pub fn names_topics(&self) -> bool {
        self.kind == Some(ResourceKind::Topic)
    }

    /// Returns true if `text` begins with a retry topic, which [`Self::parse`] takes for its consumer group.
    pub(crate) fn is_retry_topic(text: &str) -> bool {
        text.split_once(':').is_some_and(|(_, name)| group_of_retry_topic(name).is_some())
    }

    /// # Errors
    /// The text is not a pattern. The error gives examples.
    pub fn parse(text: &str) -> Result<Self, String> {
        use ResourceKind::{Cluster, Group, Namespace, Topic};
        let text = text.trim();
        if text == "*" {
            return Ok(Self { is_prefix: true, kind: None, name: String::new() });
        }
        let parsed = text.split_once(':').and_then(|(kind, name)| {
            let kind = [Cluster, Namespace, Topic, Group]
                .into_iter()
                .find(|known| format!("{known:?}").eq_ignore_ascii_case(kind))?;
            match name.strip_suffix('*') {
                Some("") => Some(Self::all_of(kind)),
                Some(prefix) => Some(Self { is_prefix: true, ..Self::literal(kind, prefix).ok()? }),
                None => Self::literal(kind, name).ok(),
            }
        });
        parsed.ok_or_else(|| {
            format!(
                "{} is not a resource such as Topic:orders, Group:billing-*, Cluster:* or *",
                quoted(text)
            )
        })
    }

    /// Returns the pattern for one resource. A retry topic stands for its consumer group.
    pub(crate) fn literal(kind: ResourceKind, name: &str) -> Result<Self, String> {
        let (kind, name) =
            group_of_retry_topic(name).map_or((kind, name), |group| (ResourceKind::Group, group));
        // Light queues and their groups are named after the topic filters and client ids of MQTT.
        let signs = if has_light_prefix(name) { "%|_-.+#@:/$" } else { "%|_-." };
        let is_legal = |c: char| c.is_alphanumeric() || signs.contains(c);
        if name.is_empty() || name.len() > GROUP_NAME_LEN_MAX || !name.chars().all(is_legal) {
            return Err(format!("{} is not a name of letters, digits, %, |, _, - and .", quoted(name)));
        }
        Ok(Self { is_prefix: false, kind: Some(kind), name: name.to_owned() })
    }

    pub(crate) fn all_of(kind: ResourceKind) -> Self {
        Self { is_prefix: true, kind: Some(kind), name: String::new() }
    }

    /// Returns the name, if the pattern is for one resource of this kind.
    pub(crate) fn literal_name(&self, kind: ResourceKind) -> Option<&str> {
        (!self.is_prefix && self.kind == Some(kind)).then_some(&self.name)
    }
}

impl fmt::Display for ResourcePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(kind) = self.kind {
            write!(f, "{kind:?}:{}", self.name)?;
        }
        f.write_str(if self.is_prefix { "*" } else { "" })
    }
}

/// Allows or denies actions on resources. RocketMQ calls it a policy entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    pub resource: ResourcePattern,
    pub actions: Actions,
    /// The rule applies only to callers at these addresses, or to all if there are none.
    pub sources: Vec<AddressPattern>,
    pub allows: bool,
    /// A default rule applies only if no other rule matches.
    pub is_default: bool,
}

impl Rule {
    /// # Errors
    /// The text is not a valid `RESOURCE=ACTIONS`.
    pub fn parse(text: &str, allows: bool) -> Result<Self, String> {
        let (resource, actions) = text.split_once('=').ok_or(
            "cannot read a rule: a rule has the form RESOURCE=ACTIONS, such as Topic:orders=Pub,Sub",
        )?;
        Ok(Self {
            allows,
            ..Self::allowing(ResourcePattern::parse(resource)?, Actions::parse(actions.split(','))?)
        })
    }

    pub fn allowing(resource: ResourcePattern, actions: Actions) -> Self {
        Self { resource, actions, sources: Vec::new(), allows: true, is_default: false }
    }

    /// Returns true if the rule names one of the actions, and holds for a caller at `source`.
    fn applies_to(&self, actions: Actions, source: IpAddr) -> bool {
        self.actions.0 & actions.0 != 0
            && (self.sources.is_empty() || AddressPattern::any_contains(&self.sources, source))
    }

    /// Of the rules that match, the one with the highest precedence decides.
    fn precedence(&self) -> impl Ord {
        let ResourcePattern { is_prefix, kind, name } = &self.resource;
        (!self.is_default, kind.is_some(), !is_prefix, name.len(), !self.allows)
    }
}

/// A user's rules, sorted by resource, so that a decision does not look at the rules for other names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rules(Vec<Rule>);

impl Rules {
    pub fn as_slice(&self) -> &[Rule] {
        &self.0
    }

    /// Adds rules. As in RocketMQ, they replace the earlier ones for the same resources.
    pub fn put(&mut self, mut rules: Vec<Rule>) {
        fn key(rule: &Rule) -> (&ResourcePattern, bool) {
            (&rule.resource, rule.is_default)
        }
        rules.sort_by(|a, b| key(a).cmp(&key(b)));
        self.remove(|old| rules.binary_search_by(|new| key(new).cmp(&key(old))).is_ok());
        self.0.append(&mut rules);
        self.0.sort_by(|a, b| key(a).cmp(&key(b)));
    }

    pub fn remove(&mut self, is_removed: impl Fn(&Rule) -> bool) {
        self.0.retain(|rule| !is_removed(rule));
    }

    /// Checks a permission whose resource is written as the retry topic `text`. These rules are the result of a change without
    /// such permissions, and `after` is the result with them.
    ///
    /// # Errors
    /// The permission would replace its consumer group's rule for `Sub`, or come before a denial of it.
    pub(crate) fn check_permission_by_retry_topic(&self, after: &Self, text: &str) -> Result<(), String> {
        let group = ResourcePattern::parse(text)?;
        let limits = |rules: &Self| -> Vec<Rule> {
            let own = rules.for_consuming_as(&group).filter(|rule| rule.resource == group);
            own.map(|rule| Rule { actions: Actions::ALL, ..rule.clone() }).collect()
        };
        let old = limits(self);
        let new = limits(after);
        let is_same = old.iter().all(|rule| new.contains(rule)) && new.iter().all(|rule| old.contains(rule));
        // A permission for some addresses leaves a weaker denial in force for the others.
        let is_denied = self
            .for_consuming_as(&group)
            .filter(|rule| !rule.allows || rule.sources.is_empty())
            .max_by_key(|rule| rule.precedence())
            .is_some_and(|rule| !rule.allows && !rule.is_default);
        if !is_same && (is_denied || !old.is_empty()) {
            return Err(format!(
                "{text} stands for {group}, so this rule would override the one that decides whether the user may \
                 consume as that group: leave it out, or name {group} instead"
            ));
        }
        Ok(())
    }

    fn for_consuming_as(&self, group: &ResourcePattern) -> impl Iterator<Item = &Rule> {
        let resource = Resource { kind: ResourceKind::Group, name: &group.name };
        let covering = self.matching(resource).filter(|rule| rule.resource.is_prefix || !group.is_prefix);
        covering.filter(|rule| rule.actions.contains(Action::Sub))
    }

    /// Returns true if a rule lets a caller at `source` subscribe to some topic.
    pub(crate) fn allow_some_subscription(&self, source: IpAddr) -> bool {
        self.0.iter().any(|rule| {
            let is_for_topics = rule.resource.kind.is_none_or(|kind| kind == ResourceKind::Topic);
            rule.allows && is_for_topics && rule.applies_to(Actions::of(&[Action::Sub]), source)
        })
    }

    /// Returns true if a caller at `source` may make a request for which any of the actions suffices.
    ///
    /// As in RocketMQ, one rule decides for all the actions, so a wide `Get` does not undo the denial of
    /// `Sub` on one topic. `Pub` and `Sub` also count alone, because a consumer that is denied `Pub` still
    /// needs routes and offsets.
    pub(crate) fn allow(&self, resource: Resource<'_>, actions: Actions, source: IpAddr) -> bool {
        let allows = |actions| self.deciding(resource, actions, source).is_some_and(|rule| rule.allows);
        let allows_alone = |action| actions.contains(action) && allows(Actions::of(&[action]));
        allows(actions) || allows_alone(Action::Pub) || allows_alone(Action::Sub)
    }

    /// Returns true if a rule forbids a caller at `source` to consume a topic. A missing permission is no denial,
    /// and neither is a default, which only stands for the topics that no rule names.
    pub fn deny_consuming(&self, topic: &str, source: IpAddr) -> bool {
        let resource = Resource { kind: ResourceKind::Topic, name: topic };
        self.deciding(resource, Actions::of(&[Action::Sub]), source)
            .is_some_and(|rule| !rule.allows && !rule.is_default)
    }

    /// Returns the rule that decides about any of the actions on a resource.
    fn deciding(&self, resource: Resource<'_>, actions: Actions, source: IpAddr) -> Option<&Rule> {
        let applying = self.matching(resource).filter(|rule| rule.applies_to(actions, source));
        applying.max_by_key(|rule| rule.precedence())
    }

    fn matching(&self, resource: Resource<'_>) -> impl Iterator<Item = &Rule> {
        let (literals, prefixes) = self.0.split_at(self.0.partition_point(|rule| !rule.resource.is_prefix));
        let wanted = (Some(resource.kind), resource.name);
        let order = move |rule: &Rule| (rule.resource.kind, rule.resource.name.as_str()).cmp(&wanted);
        let literals = &literals[literals.partition_point(|rule| order(rule).is_lt())..];
        let has_prefix = move |rule: &&Rule| {
            rule.resource.kind.is_none_or(|kind| kind == resource.kind)
                && resource.name.starts_with(&rule.resource.name)
        };
        literals.iter().take_while(move |rule| order(rule).is_eq()).chain(prefixes.iter().filter(has_prefix))
    }
}
