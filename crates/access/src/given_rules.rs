//! [`GivenRules`]: the rules that one request gives to a user.

use crate::directory::User;
use crate::rule::{ResourcePattern, Rule};
use crate::user_part::UserPart;

/// A retry topic stands for its consumer group. A permission that is written for one must still not override the group's own rules,
/// so these rules remember how their resources were written.
pub struct GivenRules {
    parts_of: fn(Vec<Rule>) -> Vec<UserPart>,
    /// Each rule, with its resource as written if the rule is a permission for a retry topic.
    rules: Vec<(Rule, Option<String>)>,
}

impl GivenRules {
    /// Returns an empty list of rules that join the user's own.
    pub fn adding() -> Self {
        Self { parts_of: UserPart::adding, rules: Vec::new() }
    }

    /// Returns an empty list of rules that replace the user's own for the same resources.
    pub fn replacing() -> Self {
        Self { parts_of: UserPart::replacing, rules: Vec::new() }
    }

    /// Adds a rule whose resource was written as `resource`.
    pub fn push(&mut self, rule: Rule, resource: &str) {
        let is_by_retry_topic = rule.allows && ResourcePattern::is_retry_topic(resource);
        self.rules.push((rule, is_by_retry_topic.then(|| resource.to_owned())));
    }

    /// Adds a rule in the form `RESOURCE=ACTIONS`.
    ///
    /// # Errors
    /// The text is not a rule.
    pub fn push_text(&mut self, text: &str, allows: bool) -> Result<(), String> {
        let resource = text.split_once('=').map_or(text, |(resource, _)| resource);
        self.push(Rule::parse(text, allows)?, resource);
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    pub fn parts(&self) -> Vec<UserPart> {
        (self.parts_of)(self.rules.iter().map(|(rule, _)| rule.clone()).collect())
    }

    /// Returns the user with these rules.
    ///
    /// # Errors
    /// A permission for a retry topic would override a rule of its consumer group.
    pub fn give_to(&self, old: &User) -> Result<User, String> {
        let user = old.with_parts(&self.parts());
        let others = self.rules.iter().filter(|(_, retry_topic)| retry_topic.is_none());
        let without = old.with_parts(&(self.parts_of)(others.map(|(rule, _)| rule.clone()).collect())).rules;
        for retry_topic in self.rules.iter().filter_map(|(_, retry_topic)| retry_topic.as_deref()) {
            without.check_permission_by_retry_topic(&user.rules, retry_topic)?;
        }
        Ok(user)
    }
}
