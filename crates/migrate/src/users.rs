//! Copies users and their permissions: the accounts of RocketMQ's ACL 1.0, and the users of ACL 2.0. Those that the new broker
//! has already stay as they are.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use raftmq_access::{
    Actions, AddressPattern, HIDDEN_SECRET, PlainPermission, ResourcePattern, check_secret, check_user_name,
};
use raftmq_remoting::Command;
use raftmq_remoting::body::{AclInfo, PlainAccessConfig, PlainAclConfig, UserInfo};
use raftmq_remoting::codes::{request, response};

use crate::cluster::{body_of, command};
use crate::findings::Findings;
use crate::migration::{Migration, listed};

/// The access rules that a new broker lacks.
#[derive(Default)]
struct MissingRules {
    /// The requests that create each user.
    users: BTreeMap<String, Vec<Command>>,
    /// Users whose secrets the old broker does not tell.
    hidden: BTreeSet<String>,
    /// The addresses that need no login, if the new broker lacks one of them.
    trusted_addresses: BTreeSet<String>,
    /// The reasons for which RaftMQ would refuse some of `users`.
    refusals: Vec<String>,
}

impl MissingRules {
    fn check(&mut self, user: &str, outcome: Result<(), String>) {
        self.refusals.extend(outcome.err().map(|reason| format!("the user {user} is refused: {reason}")));
    }
}

impl Migration<'_> {
    pub(crate) async fn print_users(&self, findings: &mut Findings) -> anyhow::Result<()> {
        for broker in &self.record.to {
            let MissingRules { users, hidden, trusted_addresses, refusals } =
                self.missing_rules(broker).await.unwrap_or_else(|error| {
                    findings.refuse(format!("{error:#}"));
                    MissingRules::default()
                });
            if !users.is_empty() {
                self.say(format!("copy the users {}", listed(users.keys())))?;
            }
            if !trusted_addresses.is_empty() {
                self.say(format!("trust the addresses {} without a login", listed(&trusted_addresses)))?;
            }
            if !hidden.is_empty() {
                findings.refuse(format!(
                    "the secrets of {} cannot be read: create these users on {broker} first, or add \
                     --skip-users",
                    listed(&hidden)
                ));
            }
            if self.cluster.profile(broker).await?.is_raftmq() {
                let addresses =
                    trusted_addresses.iter().filter_map(|list| AddressPattern::parse_list(list).err());
                for reason in refusals.into_iter().chain(addresses) {
                    findings.refuse(format!("{reason}; change that for {broker}, or add --skip-users"));
                }
            }
        }
        Ok(())
    }

    pub(crate) async fn copy_users(&self) -> anyhow::Result<()> {
        for broker in &self.record.to {
            let MissingRules { users, trusted_addresses, .. } = self.missing_rules(broker).await?;
            for (name, requests) in users {
                for request in requests {
                    self.cluster
                        .tell(broker, request)
                        .await
                        .with_context(|| format!("cannot copy the user {name}"))?;
                }
            }
            if !trusted_addresses.is_empty() {
                let addresses = Vec::from_iter(trusted_addresses).join(",");
                let request =
                    command(request::UPDATE_GLOBAL_WHITE_ADDRS_CONFIG, [("globalWhiteAddrs", &addresses)]);
                self.cluster.tell(broker, request).await.context("cannot copy the trusted addresses")?;
            }
        }
        Ok(())
    }

    async fn missing_rules(&self, new: &str) -> anyhow::Result<MissingRules> {
        let mut missing = MissingRules::default();
        for old in self.record.from.iter().filter(|_| !self.options.skips_users) {
            let settings = self.cluster.settings(old).await?;
            let is_on = |key: &str| settings.get(key).is_some_and(|value| value == "true");
            let listed = if is_on("authenticationEnabled") {
                self.add_users(old, new, &mut missing).await
            } else if is_on("aclEnable") {
                self.add_accounts(old, new, &mut missing).await
            } else {
                Ok(())
            };
            listed.with_context(|| {
                format!(
                    "cannot compare the users of {old} and {new}; turn on access control on the new \
                         broker, or add --skip-users"
                )
            })?;
        }
        Ok(missing)
    }

    async fn add_accounts(&self, old: &str, new: &str, missing: &mut MissingRules) -> anyhow::Result<()> {
        let list = || command(request::GET_BROKER_CLUSTER_ACL_CONFIG, []);
        let (wanted, existing): (PlainAclConfig, PlainAclConfig) =
            (self.cluster.ask(old, list()).await?, self.cluster.ask(new, list()).await?);
        let names: BTreeSet<_> =
            existing.plain_access_configs.iter().map(|account| &account.access_key).collect();
        for account in
            wanted.plain_access_configs.iter().filter(|account| !names.contains(&account.access_key))
        {
            if account.secret_key == HIDDEN_SECRET {
                missing.hidden.insert(account.access_key.clone());
            } else {
                missing.check(&account.access_key, check_account(account));
                missing.users.insert(account.access_key.clone(), vec![account_request(account)]);
            }
        }
        if wanted.global_white_addrs.iter().any(|address| !existing.global_white_addrs.contains(address)) {
            missing
                .trusted_addresses
                .extend(wanted.global_white_addrs.into_iter().chain(existing.global_white_addrs));
        }
        Ok(())
    }

    async fn add_users(&self, old: &str, new: &str, missing: &mut MissingRules) -> anyhow::Result<()> {
        let existing = self.user_names(new).await?;
        for name in self.user_names(old).await?.difference(&existing) {
            let (user, subject) = (
                self.cluster.tell(old, command(request::AUTH_GET_USER, [("username", name)])).await?,
                format!("User:{name}"),
            );
            let secret = body_of::<UserInfo>(old, user.clone())?.password;
            if matches!(&*secret, "" | HIDDEN_SECRET) {
                missing.hidden.insert(name.clone());
                continue;
            }
            missing.check(name, check_user_name(name).and(check_secret(&secret)));
            let mut requests =
                vec![command(request::AUTH_CREATE_USER, [("username", name)]).with_body(user.body)];
            let rules = self
                .cluster
                .call_broker(old, command(request::AUTH_GET_ACL, [("subject", &subject)]))
                .await?;
            if rules.code == response::SUCCESS && !rules.body.is_empty() {
                missing.check(name, check_rules(&body_of(old, rules.clone())?));
                requests
                    .push(command(request::AUTH_CREATE_ACL, [("subject", &subject)]).with_body(rules.body));
            }
            missing.users.insert(name.clone(), requests);
        }
        Ok(())
    }

    async fn user_names(&self, broker: &str) -> anyhow::Result<BTreeSet<String>> {
        let answer = self.cluster.tell(broker, command(request::AUTH_LIST_USER, [])).await?;
        let list = if answer.body.is_empty() { &b"[]"[..] } else { &answer.body };
        let users: Vec<UserInfo> =
            serde_json::from_slice(list).with_context(|| format!("cannot read the users of {broker}"))?;
        Ok(users.into_iter().map(|user| user.username).collect())
    }
}

fn check_account(account: &PlainAccessConfig) -> Result<(), String> {
    check_user_name(&account.access_key)?;
    check_secret(&account.secret_key)?;
    AddressPattern::parse_list(&account.white_remote_address)?;
    for default in [&account.default_topic_perm, &account.default_group_perm] {
        if !default.is_empty() {
            PlainPermission::parse(default)?;
        }
    }
    let mut named = account.topic_perms.iter().chain(&account.group_perms);
    named.try_for_each(|text| PlainPermission::parse_named(text).map(drop))
}

fn check_rules(rules: &AclInfo) -> Result<(), String> {
    rules.policies.iter().flat_map(|policy| &policy.entries).try_for_each(|entry| {
        ResourcePattern::parse(&entry.resource)?;
        Actions::parse(entry.actions.iter().map(String::as_str))?;
        entry.source_ips.iter().try_for_each(|source| AddressPattern::parse(source).map(drop))
    })
}

fn account_request(account: &PlainAccessConfig) -> Command {
    let (admin, topics, groups) =
        (account.admin.to_string(), account.topic_perms.join(","), account.group_perms.join(","));
    let fields = [
        ("accessKey", &account.access_key),
        ("secretKey", &account.secret_key),
        ("whiteRemoteAddress", &account.white_remote_address),
        ("admin", &admin),
        ("defaultTopicPerm", &account.default_topic_perm),
        ("defaultGroupPerm", &account.default_group_perm),
        ("topicPerms", &topics),
        ("groupPerms", &groups),
    ];
    let given =
        fields.into_iter().filter(|(_, value)| !value.is_empty()).map(|(key, value)| (key, value.as_str()));
    Command::request(request::UPDATE_AND_CREATE_ACL_CONFIG, given.collect())
}
