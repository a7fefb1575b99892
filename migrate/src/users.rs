//! Copies users and their permissions: the accounts of RocketMQ's ACL 1.0, and the users of ACL 2.0. Those that the new broker
//! has already stay as they are.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use raftmq_remoting::Command;
use raftmq_remoting::body::{PlainAccessConfig, PlainAclConfig, UserInfo};
use raftmq_remoting::codes::{request, response};

use crate::cluster::{body_of, command};
use crate::migration::{Migration, listed};

/// The text that a broker shows in place of a secret.
const HIDDEN_SECRET: &str = "******";

/// The access rules that a new broker lacks.
#[derive(Default)]
struct MissingRules {
    /// The requests that create each user.
    users: BTreeMap<String, Vec<Command>>,
    /// Users whose secrets the old broker does not tell.
    hidden: BTreeSet<String>,
    /// The addresses that need no login, if the new broker lacks one of them.
    trusted_addresses: BTreeSet<String>,
}

impl Migration<'_> {
    pub(crate) async fn print_users(&self) -> anyhow::Result<()> {
        for broker in &self.record.to {
            let MissingRules { users, hidden, trusted_addresses } = self.missing_rules(broker).await?;
            if !users.is_empty() {
                self.say(format!("copy the users {}", listed(users.keys())))?;
            }
            if !trusted_addresses.is_empty() {
                self.say(format!("trust the addresses {} without a login", listed(&trusted_addresses)))?;
            }
            anyhow::ensure!(
                hidden.is_empty(),
                "the secrets of {} cannot be read: create these users on {broker} first, or add --skip-users",
                listed(&hidden)
            );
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
                        .with_context(|| format!("copy the user {name}"))?;
                }
            }
            if !trusted_addresses.is_empty() {
                let addresses = Vec::from_iter(trusted_addresses).join(",");
                let request =
                    command(request::UPDATE_GLOBAL_WHITE_ADDRS_CONFIG, [("globalWhiteAddrs", &addresses)]);
                self.cluster.tell(broker, request).await.context("copy the trusted addresses")?;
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
                    "compare the users of {old} and {new}; turn on access control there, or add --skip-users"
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
            if matches!(&*body_of::<UserInfo>(old, user.clone())?.password, "" | HIDDEN_SECRET) {
                missing.hidden.insert(name.clone());
                continue;
            }
            let mut requests =
                vec![command(request::AUTH_CREATE_USER, [("username", name)]).with_body(user.body)];
            let rules = self
                .cluster
                .call_broker(old, command(request::AUTH_GET_ACL, [("subject", &subject)]))
                .await?;
            if rules.code == response::SUCCESS && !rules.body.is_empty() {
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
            serde_json::from_slice(list).with_context(|| format!("read the users of {broker}"))?;
        Ok(users.into_iter().map(|user| user.username).collect())
    }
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
