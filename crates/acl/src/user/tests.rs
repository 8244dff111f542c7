use std::sync::LazyLock;

use super::*;
use crate::access::{ChannelAccess, DatabaseAccess, DenialReason, KeyAccess};
use crate::catalog::{Catalog, CatalogEntry};
use crate::rule::merge_selector_args;

const HASH_OF_X: &str = "#2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881";

const READ: u64 = 1;
const WRITE: u64 = 2;
const SLOW: u64 = 4;

static CATALOG: LazyLock<Catalog> = LazyLock::new(|| {
    let entry =
        |name: &str, categories, parent| CatalogEntry { name: name.into(), categories, parent };
    Catalog::new(
        vec![
            entry("get", READ, None),
            entry("set", WRITE, None),
            entry("config", SLOW, None),
            entry("config|get", SLOW, Some(2)),
            entry("config|set", WRITE, Some(2)),
            entry("select", 0, None),
        ],
        vec![("read", READ), ("write", WRITE), ("slow", SLOW)],
    )
});

const GET: usize = 0;
const SET: usize = 1;
const CONFIG_GET: usize = 3;
const CONFIG_SET: usize = 4;
const SELECT: usize = 5;

pub(crate) fn rule_context() -> RuleContext<'static> {
    RuleContext { catalog: &CATALOG, all_channels: false }
}

pub(crate) fn parse(rules: &str) -> Result<User, (usize, RuleError)> {
    let tokens: Vec<&[u8]> = rules.split_ascii_whitespace().map(str::as_bytes).collect();
    let rules = merge_selector_args(&tokens).map_err(|at| (at, RuleError::UnmatchedParenthesis))?;
    let mut user = User::new(b"bob", rule_context());
    user.apply_all(&rules, rule_context()).map(|()| user)
}

#[track_caller]
fn check_passwords(rules: &str, accepted: &[&str], rejected: &[&str]) {
    let user = parse(rules).expect("valid rules");
    for password in accepted {
        assert!(user.accepts_password(password.as_bytes()), "{rules}: {password}");
    }
    for password in rejected {
        assert!(!user.accepts_password(password.as_bytes()), "{rules}: {password}");
    }
}

#[test]
fn password_rules_apply_in_order() {
    check_passwords("on", &[], &["", "x"]);
    check_passwords("on nopass", &["", "x"], &[]);
    check_passwords("ON NoPass off", &[], &["", "x"]);
    check_passwords("on >x >y", &["x", "y"], &["", "z", "X"]);
    check_passwords("on >x >y <x", &["y"], &["x"]);
    check_passwords("on >x nopass >y", &["y"], &["x", ""]);
    check_passwords("on nopass resetpass", &[], &["", "x"]);
    check_passwords("on >x reset", &[], &["x"]);
    check_passwords("on >", &[""], &["x"]);
    check_passwords(&format!("on {HASH_OF_X}"), &["x"], &["y"]);
    check_passwords(&format!("on >x >y {}", HASH_OF_X.replace('#', "!")), &["y"], &["x"]);
}

#[test]
fn rules_are_formatted_like_valkey() {
    for (rules, written) in [
        ("on nopass ~* &* +@all", "on nopass ~* &* +@all"),
        ("off >x", &*format!("off {HASH_OF_X} resetchannels -@all")),
        (
            "off nopass ~a %R~b %W~c %RW~d %wr~e",
            "off nopass ~a %R~b %W~c ~d ~e resetchannels -@all",
        ),
        ("off ~b %W~a %R~a", "off ~b ~a resetchannels -@all"),
        ("off ~a ~*", "off ~* resetchannels -@all"),
        ("off %RW~* ~a", "off ~* ~a resetchannels -@all"),
        ("on &a &b* &a +get -get +get", "on resetchannels &a &b* -@all +get"),
        ("on +@all -@slow +config|get -config", "on resetchannels +@all -@slow -config"),
        ("on +get -set +GET", "on resetchannels -@all -set +get"),
        ("on +@read -@read +get +@READ", "on resetchannels -@all +get +@read"),
        ("on +get -@all", "on resetchannels -@all"),
        ("on +select|1 +SELECT|Ab +select|1", "on resetchannels -@all +select|ab +select|1"),
        ("on +select|1 -select", "on resetchannels -@all -select"),
        ("on db=3,1 ~* &*", "on ~* &* db=1,3 -@all"),
        ("on db=3 resetdbs", "on resetchannels resetdbs -@all"),
        ("on db=3,1 alldbs", "on resetchannels -@all"),
        (
            "off (~a) (+get ~b ~c) +@all",
            "off resetchannels +@all (~a resetchannels -@all) (~b ~c resetchannels -@all +get)",
        ),
        ("on (~a) clearselectors ()", "on resetchannels -@all (resetchannels -@all)"),
        ("on skip-sanitize-payload", "on resetchannels -@all"),
    ] {
        let line = parse(rules).expect("valid rules").describe(tsubame_base::Identity::Valkey);
        assert_eq!(String::from_utf8_lossy(&line), format!("bob {written}"), "{rules}");
    }
}

#[test]
fn invalid_rules_report_index_and_reason() {
    for (rules, at, error) in [
        ("on blah", 1, RuleError::Syntax),
        ("#zz", 0, RuleError::BadHash),
        ("on <x", 1, RuleError::NoSuchPassword),
        ("~* ~a", 1, RuleError::KeysAfterAll),
        ("allkeys %R~a", 1, RuleError::KeysAfterAll),
        ("&* &a", 1, RuleError::ChannelsAfterAll),
        ("%R~a %RW~b %Z~c", 2, RuleError::Syntax),
        ("%RR~a", 0, RuleError::Syntax),
        ("%~c", 0, RuleError::Syntax),
        ("+", 0, RuleError::UnknownCommand),
        ("+nope", 0, RuleError::UnknownCommand),
        ("-@nope", 0, RuleError::UnknownCommand),
        ("+config|", 0, RuleError::Syntax),
        ("+config|nope", 0, RuleError::UnknownCommand),
        ("+config|get|x", 0, RuleError::ArgOfSubcommand),
        ("+get|a|b", 0, RuleError::UnknownCommand),
        ("-select|0", 0, RuleError::UnknownCommand),
        ("on (~a blah)", 1, RuleError::Syntax),
        ("on (on)", 1, RuleError::Syntax),
        ("on ~a (+get ~b", 2, RuleError::UnmatchedParenthesis),
        ("on ~a) (", 2, RuleError::UnmatchedParenthesis),
        ("db=1,,2", 0, RuleError::Syntax),
        ("db=1.5", 0, RuleError::Syntax),
        ("db=-1", 0, RuleError::DatabaseOutOfRange),
        ("db=2147483648", 0, RuleError::DatabaseOutOfRange),
    ] {
        assert_eq!(parse(rules), Err((at, error)), "{rules}");
    }
}

/// Returns a request to read one key with `command`.
fn read_request(command: usize, key: &'static str) -> AccessRequest<'static> {
    let key = KeyAccess { arg_index: 1, name: key.as_bytes(), reads: true, writes: false };
    AccessRequest { command, keys: [key].into_iter().collect(), ..AccessRequest::default() }
}

#[track_caller]
fn check(rules: &str, request: &AccessRequest<'_>, expected: Result<(), (DenialReason, usize)>) {
    let result = parse(rules).expect("valid rules").check(request);
    assert_eq!(result.map_err(|denial| (denial.reason, denial.arg_index)), expected, "{rules}");
}

#[test]
fn command_rules_apply_in_order() {
    let calls = |rules: &str| {
        let user = parse(rules).expect("valid rules");
        let is_allowed =
            |command| user.check(&AccessRequest { command, ..AccessRequest::default() }).is_ok();
        [GET, SET, CONFIG_GET, CONFIG_SET].map(is_allowed)
    };
    assert_eq!(calls("+@all"), [true; 4]);
    assert_eq!(calls("+@all -@write"), [true, false, true, false]);
    assert_eq!(calls("+@write +config|get"), [false, true, true, true]);
    // Denying a category also denies all subcommands of its commands, whatever their own
    // categories.
    assert_eq!(calls("+@all -@slow"), [true, true, false, false]);
    assert_eq!(calls("+config -config|set"), [false, false, true, false]);
    assert_eq!(calls("+@all nocommands"), [false; 4]);
    let select = |arg: &'static str| AccessRequest {
        command: SELECT,
        first_arg: Some(arg.as_bytes()),
        ..AccessRequest::default()
    };
    check("+select|a", &select("A"), Ok(()));
    check("+select|a", &select("b"), Err((DenialReason::Command, 0)));
    check("+select|a -select", &select("a"), Err((DenialReason::Command, 0)));
    let open = AccessRequest { command: SELECT, is_no_auth: true, ..AccessRequest::default() };
    check("-@all", &open, Ok(()));
}

#[test]
fn one_selector_must_allow_the_whole_request() {
    let get = |key| read_request(GET, key);
    check("+get %R~a*", &get("ab"), Ok(()));
    check("+get %W~a*", &get("ab"), Err((DenialReason::Key, 1)));
    check("+get ~b", &get("ab"), Err((DenialReason::Key, 1)));
    check("+get (~ab)", &get("ab"), Err((DenialReason::Key, 1)));
    check("-get (~* +get)", &get("ab"), Ok(()));
    check("~ab (~x +set)", &get("ab"), Err((DenialReason::Command, 0)));
    check("+get ~ab db=1", &get("ab"), Ok(()));
    let mut request = get("ab");
    request.databases.push(DatabaseAccess { number: 0, arg_index: 0 });
    check("+get ~ab db=1", &request, Err((DenialReason::Database, 0)));
    check("+get ~ab db=1 (-@all)", &request, Err((DenialReason::Command, 0)));
    let mut request = AccessRequest::default();
    for (at, name, is_pattern) in [(1, b"news.a", false), (2, b"news.*", true)] {
        request.channels.push(ChannelAccess { arg_index: at, name, is_pattern });
    }
    check("+get &news.*", &request, Ok(()));
    check("+get &news.a &n*", &request, Err((DenialReason::Channel, 2)));
    check("+get", &request, Err((DenialReason::Channel, 1)));
}

#[test]
fn user_with_all_permissions_is_unrestricted() {
    for (rules, expected) in [
        ("~* &* +@all", true),
        ("~* &* +@all -get +get", true),
        ("~* &* +@all -get", false),
        ("~* +@all", false),
        ("&* +@all", false),
        ("~* &* +@all db=1", false),
        ("~a (~* &* +@all)", true),
    ] {
        assert_eq!(parse(rules).expect("valid rules").is_unrestricted(), expected, "{rules}");
    }
}

#[test]
fn sort_patterns_require_read_access_to_all_keys() {
    for (rules, expected) in [
        ("+get ~a", false),
        ("+get ~a %W~*", false),
        ("+get ~a (~* -get)", false),
        ("+get ~a %R~*", true),
        ("+get ~*", true),
    ] {
        let user = parse(rules).expect("valid rules");
        assert_eq!(
            user.allows_with_all_keys_readable(&read_request(GET, "a")),
            expected,
            "{rules}"
        );
    }
}
