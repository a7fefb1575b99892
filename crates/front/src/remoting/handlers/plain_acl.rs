//! Handles the requests with which mqadmin of RocketMQ 4.x manages the accounts of ACL 1.0.
//!
//! mqadmin sends each change to every member, so a repeated one succeeds without an effect.

use raftmq_access::{AddressPattern, Edit, HIDDEN_SECRET, PlainAccount, PlainPermission, UserField};
use raftmq_remoting::body::{DataVersion, PlainAccessConfig, PlainAclConfig};
use raftmq_remoting::{Command, Ext, FieldError, fastjson};

use crate::group::group_context::GroupContext;
use crate::reply::{HandlerResult, Refusal, Reply, json};

/// Stands for the file's path in mqadmin's list of versions.
const FILE_NAME: &str = "replicated";

/// Handles request 50: creates an account, or changes the values that the request has.
pub(crate) async fn put_account(context: &GroupContext, command: &Command) -> HandlerResult {
    let account = parse_account(&command.ext).map_err(Refusal::invalid_parameter)?;
    let has_rules = account.topics.is_some()
        || account.groups.is_some()
        || account.default_topic.or(account.default_group).is_some();
    let fields = [
        Some(UserField::Super),
        account.secret_key.as_ref().map(|_| UserField::Secret),
        account.trusted_addresses.as_ref().map(|_| UserField::Addresses),
        has_rules.then_some(UserField::AllRules),
    ];
    let fields = fields.into_iter().flatten().collect();
    context.change_named_fields(fields, Vec::new(), |editor| Ok(vec![account.update(editor)?])).await?;
    Reply::empty()
}

fn parse_account(ext: &Ext) -> Result<PlainAccount, String> {
    let given = |field| ext.get(field).filter(|value| !value.is_empty());
    let default = |field| given(field).map(|text| PlainPermission::parse(&text)).transpose();
    let named = |field| {
        let parse = |list: &str| {
            list.split(',').filter(|item| !item.trim().is_empty()).map(PlainPermission::parse_named).collect()
        };
        ext.get(field).map(|list| parse(&list)).transpose()
    };
    Ok(PlainAccount {
        access_key: ext.get("accessKey").unwrap_or_default().into_owned(),
        secret_key: given("secretKey").map(Into::into),
        trusted_addresses: ext
            .get("whiteRemoteAddress")
            .map(|list| AddressPattern::parse_list(&list))
            .transpose()?,
        is_admin: ext.get_bool("admin").unwrap_or(false),
        default_topic: default("defaultTopicPerm")?,
        default_group: default("defaultGroupPerm")?,
        topics: named("topicPerms")?,
        groups: named("groupPerms")?,
    })
}

/// Handles request 51: deletes an account.
pub(crate) async fn delete_account(context: &GroupContext, command: &Command) -> HandlerResult {
    let name = command.ext.get("accessKey").ok_or(FieldError::Missing { field: "accessKey" })?;
    context.change_users(|_| Ok(vec![Edit::DeleteUser(name.into_owned())])).await?;
    Reply::empty()
}

/// Handles request 52: returns the number of changes of the users, and the time of the last one.
pub(crate) fn version(context: &GroupContext) -> HandlerResult {
    let directory = context.state.users.directory();
    let config = &context.config;
    let version = DataVersion {
        counter: directory.version() as i64,
        timestamp: directory.changed_ms(),
        ..DataVersion::default()
    };
    let version = fastjson::to_vec(&version).map_err(|error| Refusal::error(error.to_string()))?;
    let version = String::from_utf8_lossy(&version);
    let fields = [
        ("version", &*version),
        ("allAclFileVersion", &format!("{{\"{FILE_NAME}\":{version}}}")),
        ("brokerName", &config.broker_name),
        ("brokerAddr", &config.advertise),
        ("clusterName", &config.cluster),
    ];
    Reply::with_fields(fields.into_iter().collect())
}

/// Handles request 53: replaces the addresses from which requests are not checked.
pub(crate) async fn put_trusted_addresses(context: &GroupContext, command: &Command) -> HandlerResult {
    let list = command.ext.get("globalWhiteAddrs").unwrap_or_default();
    let addresses = AddressPattern::parse_list(&list).map_err(Refusal::invalid_parameter)?;
    context.change_users(|_| Ok(vec![Edit::SetTrustedAddresses(addresses)])).await?;
    Reply::empty()
}

/// Handles request 54: returns all accounts without their secrets.
pub(crate) fn accounts(context: &GroupContext) -> HandlerResult {
    let directory = context.state.users.directory();
    let texts = |addresses: &[AddressPattern]| addresses.iter().map(ToString::to_string).collect::<Vec<_>>();
    let named = |named: Option<Vec<_>>| {
        named.into_iter().flatten().map(|(name, permission)| format!("{name}={permission}")).collect()
    };
    let config = |account: PlainAccount| PlainAccessConfig {
        access_key: account.access_key,
        secret_key: HIDDEN_SECRET.to_owned(),
        white_remote_address: texts(&account.trusted_addresses.unwrap_or_default()).join(","),
        admin: account.is_admin,
        default_topic_perm: account.default_topic.unwrap_or_default().to_string(),
        default_group_perm: account.default_group.unwrap_or_default().to_string(),
        topic_perms: named(account.topics),
        group_perms: named(account.groups),
    };
    let plain_access_configs = directory.users().map(PlainAccount::of).map(config).collect();
    json(&PlainAclConfig { global_white_addrs: texts(directory.trusted_addresses()), plain_access_configs })
}
