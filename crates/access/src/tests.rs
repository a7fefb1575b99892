use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use raftmq_world::Clock;

use super::Action::*;
use super::*;

const HERE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));
const ELSEWHERE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 9, 0, 1));
const SECRET: &str = "correct horse";

#[derive(Debug, Default)]
struct SetClock(AtomicU64);

impl Clock for SetClock {
    fn now_ms(&self) -> i64 {
        self.0.load(Ordering::Relaxed) as i64
    }

    fn monotonic(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::Relaxed))
    }
}

/// A directory with the user `ann`, which has no rights.
struct Scene {
    control: AccessControl,
    directory: Directory,
    clock: Arc<SetClock>,
}

impl Scene {
    fn new() -> Self {
        let clock = Arc::new(SetClock::default());
        let control = AccessControl::new(AclKey::new(&[1; 32]).unwrap(), true, clock.clone(), None);
        let mut scene = Self { control, directory: Directory::default(), clock };
        scene.edit(|editor| editor.create_user("ann", with_secret(SECRET)));
        scene
    }

    fn edit(&mut self, edit: impl FnOnce(&Editor<'_>) -> Result<Edit, EditError>) {
        let base_version = self.directory.version();
        let edit =
            edit(&Editor { directory: &self.directory, key: &self.control.key, salt: base_version }).unwrap();
        assert!(self.directory.apply(DirectoryChange { base_version, now_ms: 0, edits: vec![edit] }));
    }

    /// Gives `ann` rules such as `default deny Topic:a* Pub,Sub 10.0.*`.
    fn put_rules(&mut self, rules: &[&str]) {
        let parse = |text: &&str| {
            let (is_default, text) =
                text.strip_prefix("default ").map_or((false, *text), |rest| (true, rest));
            let words: Vec<_> = text.split(' ').collect();
            let rule = Rule::allowing(
                ResourcePattern::parse(words[1]).unwrap(),
                Actions::parse(words[2].split(',')).unwrap(),
            );
            let sources = AddressPattern::parse_list(words.get(3).unwrap_or(&"")).unwrap();
            Rule { is_default, allows: words[0] == "allow", sources, ..rule }
        };
        let parts = UserPart::replacing(rules.iter().map(parse).collect());
        self.edit(|editor| editor.put(editor.existing("ann")?.with_parts(&parts)));
    }

    fn log_in(&self, name: &str, secret: &str, source: IpAddr) -> Result<Principal, Denial> {
        self.control.authenticate(&self.directory, source, Some(name), |real| real == secret)
    }

    fn ann(&self) -> Principal {
        Principal::User(self.directory.user("ann").unwrap().clone())
    }

    fn may(&self, action: Action, topic: &str) -> bool {
        self.ann().has(Need::topic(topic, Actions::of(&[action])), HERE)
    }
}

fn with_secret(secret: &str) -> UserUpdate<'_> {
    UserUpdate { secret: Some(secret), ..UserUpdate::default() }
}

#[test]
fn most_specific_rule_decides_and_denial_wins_ties() {
    for (rules, allowed) in [
        (&[][..], false),
        (&["allow * All"], true),
        (&["allow Group:orders Pub", "allow Topic:orders Sub", "allow Topic:order Pub"], false),
        (&["allow * All", "deny Topic:* Pub"], false),
        (&["deny Topic:* Pub", "allow Topic:or* Pub"], true),
        (&["allow Topic:or* Pub", "deny Topic:ord* Pub"], false),
        (&["deny Topic:orders* Pub", "allow Topic:orders Pub"], true),
        (&["allow Topic:orders Pub", "deny Topic:orders Pub"], false),
        (&["default deny Topic:orders Pub", "allow * Pub"], true),
        (&["default allow Topic:* Pub", "deny Topic:orders Sub"], true),
        (&["allow Topic:orders Pub 10.9.*"], false),
        (&["allow Topic:* Pub 10.0.0.0/24", "deny Topic:orders Pub 10.9.*"], true),
    ] {
        let mut scene = Scene::new();
        scene.put_rules(rules);
        assert_eq!(scene.may(Pub, "orders"), allowed, "{rules:?}");
    }
}

#[test]
fn retry_topic_belongs_to_its_group_and_internal_topics_to_super_users() {
    let mut scene = Scene::new();
    scene.put_rules(&["allow Topic:* All", "allow Group:mine Sub"]);
    assert!(scene.may(Pub, "%RETRY%mine") && scene.may(Sub, "%RETRY%mine"));
    assert!(!scene.may(Pub, "%RETRY%other") && !scene.may(Sub, "%RETRY%other"));
    assert!(!scene.may(Sub, "SCHEDULE_TOPIC_XXXX") && !scene.may(Get, "RMQ_SYS_TRANS_HALF_TOPIC"));
}

#[test]
fn denial_of_one_action_is_not_undone_by_a_wider_rule_for_another() {
    for (rules, actions, allowed) in [
        (["allow Topic:* All", "deny Topic:b Pub,Sub"], &[Sub, Get][..], false),
        (["allow Topic:* All", "deny Topic:b Pub,Sub"], &[Pub, Sub, Get], false),
        (["allow Topic:* All", "deny Topic:b Sub"], &[Sub, Update], false),
        (["allow Topic:b All", "deny Topic:b Sub"], &[Sub, Get], false),
        (["allow Topic:* All", "deny Topic:b Pub,Sub"], &[Get], true),
        (["allow Topic:b Get", "deny Topic:* Sub"], &[Sub, Get], true),
        (["allow Topic:* All", "deny Topic:b Pub"], &[Pub, Sub, Get], true),
        (["allow Topic:* All", "deny Topic:b Sub"], &[Pub, Sub, Get], true),
        (["allow Topic:* All", "deny Topic:b Update"], &[Sub, Update], true),
    ] {
        let mut scene = Scene::new();
        scene.put_rules(&rules);
        let need = Need::topic("b", Actions::of(actions));
        assert_eq!(scene.ann().has(need, HERE), allowed, "{rules:?} {actions:?}");
    }
}

#[test]
fn only_consumers_and_producers_of_the_reply_topic_may_reply() {
    for (rule, allowed) in [
        ("allow Topic:orders Sub", true),
        ("allow Topic:replies Pub", true),
        ("allow Topic:orders Pub", false),
        ("allow Cluster:* All", false),
        ("deny Topic:orders Sub", false),
        ("allow Topic:orders Sub 10.9.*", false),
    ] {
        let mut scene = Scene::new();
        scene.put_rules(&[rule]);
        assert_eq!(scene.ann().has(Need::Reply("replies"), HERE), allowed, "{rule}");
    }
}

#[test]
fn plain_account_has_its_permissions_and_reads_back() {
    let mut scene = Scene::new();
    let named =
        |items: &[&str]| Some(items.iter().map(|item| PlainPermission::parse_named(item).unwrap()).collect());
    let account = PlainAccount {
        access_key: "ann".into(),
        trusted_addresses: Some(Vec::new()),
        default_topic: PlainPermission::parse("SUB").ok(),
        default_group: PlainPermission::parse("DENY").ok(),
        topics: named(&["a=DENY", "b = PUB", "c=PUB|SUB"]),
        groups: named(&["g=SUB"]),
        ..PlainAccount::default()
    };
    scene.edit(|editor| account.update(editor));
    let rights = ["a", "b", "c", "other", "%RETRY%g", "%RETRY%h"]
        .map(|topic| (scene.may(Pub, topic), scene.may(Sub, topic)));
    assert_eq!(
        rights,
        [(false, false), (true, false), (true, true), (false, true), (true, true), (false, false)]
    );
    assert!(scene.may(Pub, "RMQ_SYS_TRACE_TOPIC"));
    assert!(
        scene.ann().has(Need::topic("b", Actions::of(&[Pub, Sub, Get])), HERE),
        "a producer gets the route"
    );
    assert!(PlainAccount::of(scene.directory.user("ann").unwrap()) == account);
    let update =
        PlainAccount { access_key: "ann".into(), topics: named(&["d=PUB"]), ..PlainAccount::default() };
    scene.edit(|editor| update.update(editor));
    assert!(!scene.may(Pub, "b") && scene.may(Pub, "d") && scene.may(Sub, "%RETRY%g"));
    scene.edit(|editor| update.replace(editor));
    assert!(!scene.may(Sub, "%RETRY%g") && scene.log_in("ann", SECRET, HERE).is_ok());
}

#[test]
fn all_failed_authentications_look_alike() {
    let mut scene = Scene::new();
    scene.edit(|editor| {
        editor.create_user("bob", UserUpdate { is_enabled: Some(false), ..with_secret(SECRET) })
    });
    let node = scene.control.key.node_credentials();
    assert!(matches!(scene.log_in(&node.access_key, &node.secret_key, HERE), Ok(Principal::Node)));
    let failures = [
        ("ann", "wrong"),
        ("bob", SECRET),
        ("nobody", SECRET),
        ("nobody", &node.secret_key),
        ("@node", SECRET),
    ];
    let texts = failures.map(|(name, secret)| scene.log_in(name, secret, HERE).unwrap_err().to_string());
    assert!(texts.iter().all(|text| *text == texts[0]));
}

#[test]
fn trusted_addresses_need_no_signature() {
    let mut scene = Scene::new();
    let here = AddressPattern::parse_list("10.0.*").unwrap();
    scene.edit(|editor| editor.put(User { trusted_addresses: here.clone(), ..editor.existing("ann")? }));
    assert!(!scene.log_in("ann", "", HERE).unwrap().has(Need::SuperUser, HERE));
    assert!(scene.log_in("ann", "", ELSEWHERE).is_err());
    scene.edit(|_| Ok(Edit::SetTrustedAddresses(here)));
    assert!(scene.log_in("nobody", "", HERE).unwrap().has(Need::SuperUser, HERE));
    assert!(
        scene.control.check_secret(&scene.directory, "ann", |_| false).is_err(),
        "HTTP trusts no address"
    );
}

#[test]
fn secret_is_stored_encrypted_and_opens_only_with_its_key_and_name() {
    let scene = Scene::new();
    scene.log_in("ann", SECRET, HERE).unwrap();
    let bytes = scene.directory.to_bytes();
    assert!(
        !bytes.windows(5).any(|window| window == b"horse")
            && !format!("{:?}", scene.directory).contains("horse")
    );
    let sealed = || Directory::from_bytes(&bytes).unwrap().user("ann").unwrap().secret.clone();
    assert_eq!(scene.control.key.open("ann", &sealed()), Some(SECRET));
    assert_eq!(scene.control.key.open("bob", &sealed()), None);
    assert_eq!(AclKey::new(&[2; 32]).unwrap().open("ann", &sealed()), None);
}

#[test]
fn another_key_refuses_all_users_until_one_gets_a_new_secret() {
    let mut scene = Scene::new();
    assert!(!scene.control.refuses_all_users(&scene.directory));
    let clock = scene.clock.clone();
    let other =
        |is_enforced| AccessControl::new(AclKey::new(&[2; 32]).unwrap(), is_enforced, clock.clone(), None);
    scene.directory = Directory::from_bytes(&scene.directory.to_bytes()).unwrap();
    scene.control = other(true);
    assert!(scene.control.refuses_all_users(&scene.directory));
    assert!(!scene.control.refuses_all_users(&Directory::default()));
    assert!(!other(false).refuses_all_users(&scene.directory));
    scene.edit(|editor| editor.create_user("bob", with_secret(SECRET)));
    assert!(!scene.control.refuses_all_users(&scene.directory));
}

#[test]
fn change_for_an_older_version_is_not_applied() {
    let mut scene = Scene::new();
    assert!(!scene.directory.apply(DirectoryChange {
        base_version: 0,
        now_ms: 0,
        edits: vec![Edit::DeleteUser("ann".into())]
    }));
    assert!(scene.directory.user("ann").is_some());
}

#[test]
fn names_with_path_or_control_characters_are_refused() {
    for name in [
        "",
        "..",
        "../x",
        "a/b",
        "a\\b",
        "a:b",
        "a b",
        "a\nb",
        "a\0",
        "\u{1b}[2J",
        "a\u{202e}",
        "@node",
        &"x".repeat(129),
    ] {
        let error = check_user_name(name).unwrap_err();
        assert!(!error.contains(char::is_control), "{error}");
    }
    for resource in ["Topic:../x", "Topic:a\n b", "Topic:", "Topic:a*b", "Queue:a", "orders"] {
        assert!(ResourcePattern::parse(resource).is_err(), "{resource:?}");
    }
}

#[test]
fn grants_end_only_with_a_right_that_was_used() {
    let holds_after = |change: &dyn Fn(&mut Scene)| {
        let (mut scene, mut grants) = (Scene::new(), Grants::default());
        scene.put_rules(&["allow Topic:a Sub", "allow Topic:b Sub"]);
        grants.record(&scene.ann(), Some(Need::topic("a", Actions::of(&[Sub]))));
        change(&mut scene);
        grants.hold(&scene.directory, HERE)
    };
    assert!(holds_after(&|scene| scene.put_rules(&["deny Topic:b Sub", "allow Topic:c Pub"])));
    assert!(holds_after(&|scene| scene.edit(|editor| editor.update_user("ann", with_secret(SECRET)))));
    assert!(!holds_after(&|scene| scene.put_rules(&["deny Topic:a Sub"])));
    assert!(!holds_after(&|scene| scene.edit(|editor| editor.update_user("ann", with_secret("new")))));
    assert!(!holds_after(&|scene| scene.edit(|editor| editor.delete_user("ann"))));
    let disable = UserUpdate { is_enabled: Some(false), ..UserUpdate::default() };
    assert!(!holds_after(&|scene| scene.edit(|editor| editor.update_user("ann", disable))));
}

#[test]
fn rate_limits_refuse_until_time_has_paid_for_earlier_requests() {
    let mut scene = Scene::new();
    let limits = RateLimits { requests_per_second: 10, bytes_per_second: 1000 };
    scene.edit(|editor| editor.put(User { limits, ..editor.existing("ann")? }));
    let admit = |bytes| scene.control.admit(&scene.ann(), || bytes);
    assert_eq!((0..20).filter(|_| admit(1).is_ok()).count(), 10);
    scene.clock.0.store(1000, Ordering::Relaxed);
    admit(5000).expect("a message above the limit passes alone");
    scene.clock.0.store(4900, Ordering::Relaxed);
    assert!(admit(1).unwrap_err().contains("1000 bytes per second"));
    scene.clock.0.store(5100, Ordering::Relaxed);
    admit(1).unwrap();
    scene.clock.0.store(60_000, Ordering::Relaxed);
    scene.control.charge(scene.directory.user("ann").unwrap(), 2000);
    admit(1).expect_err("the bytes of a late answer count from the time of that answer");
}

#[test]
fn cookie_ends_with_its_time_or_the_secret() {
    let mut scene = Scene::new();
    let cookie = scene.control.new_cookie(scene.directory.user("ann").unwrap(), 1000);
    let is_valid = |scene: &Scene, cookie: &str| scene.control.check_cookie(&scene.directory, cookie).is_ok();
    assert!(is_valid(&scene, &cookie) && !is_valid(&scene, &cookie.replace(".1000.", ".9000.")));
    scene.clock.0.store(1000, Ordering::Relaxed);
    assert!(!is_valid(&scene, &cookie));
    scene.clock.0.store(0, Ordering::Relaxed);
    scene.edit(|editor| editor.update_user("ann", with_secret("new")));
    assert!(!is_valid(&scene, &cookie));
}

#[test]
fn flood_of_denials_is_counted_and_displaces_no_change() {
    let (scene, address) = (Scene::new(), (HERE, 1).into());
    let (audit, denial) = (&scene.control.audit, Denial::Unauthenticated { cause: "unknown user" });
    audit.record_change("ann", address, "DELETE_TOPIC", None);
    (0..5000).for_each(|_| audit.record_denial("\u{1b}[2J\n", address, "SEND", &denial));
    scene.clock.0.store(1000, Ordering::Relaxed);
    audit.record_denial("x", address, "SEND", &denial);
    let recent = audit.recent();
    assert_eq!((recent.len(), recent[0].outcome, recent[101].skipped), (102, Outcome::Done, 4900));
    assert_eq!(recent[1].user, "\\u{1b}[2J\\n");
}
