//! Tests of configuration parsing. Precedence is tested in `cli/tests/command_line`.

mod values;

use zeolite_proto::Filter;

use super::resolve::{RawSetting, resolve};
use super::*;

const KEY: &str = "7e7e9c42a91bfef19fa929e5fda1b72e0ebc1a4c1141673e2794234d86addf4e";
const NPUB: &str = "npub10elfcs4fr0l0r8af98jlmgdh9c8tcxjvz9qkw038js35mp4dma8qzvjptg";

fn read_with(file: &str, flags: &[(&str, &str)]) -> Result<Resolved, Vec<String>> {
    let flags = flags.iter().map(|(name, value)| RawSetting::new(name, value, "flag".to_owned()));
    resolve(Some(("a.toml".to_owned(), file.to_owned())), flags.collect())
}

fn read(file: &str) -> Resolved {
    read_with(file, &[]).expect(file)
}

#[test]
fn equivalent_value_formats_give_the_same_config() {
    for (one, other) in [
        ("limits.message_bytes_max = 0x8_0001", "limits.message_bytes_max = \"524_289\""),
        ("limits.content_chars_max = 1", "limits.content_chars_max = \" 1 \""),
        ("store.map_bytes = \"1GiB\"", "store.map_bytes = \"1024 mib\""),
        ("relay.urls = \"wss://a.b, ws://b\"", "relay.urls = [\"wss://a.b\", \"ws://b\"]"),
        ("store.archive = true", "store.archive = \"true\""),
        ("policy.kinds = [4, \"7\"]", "policy.kinds = \"4,7,\""),
        (&format!("relay.pubkey = \"{NPUB}\""), &format!("relay.pubkey = \"{KEY}\"")),
        ("[mirror]\nurl = \"ws://A/\"", "[[mirror]]\nurl = \"ws://a\""),
    ] {
        assert_eq!(read(one).config, read(other).config, "{one}");
        assert_ne!(read(one).config, Config::default(), "{one}");
    }
}

/// Asserts that loading fails, with one error for each prefix in `expected`.
fn assert_rejected(file: &str, flags: &[(&str, &str)], expected: &[&str]) {
    let errors = read_with(file, flags).expect_err(file);
    let is_expected = |(error, expected): (&String, &&str)| error.starts_with(expected);
    let are_all = errors.len() == expected.len() && errors.iter().zip(expected).all(is_expected);
    assert!(are_all, "{errors:#?} instead of {expected:#?}");
}

#[test]
fn all_errors_are_reported_with_their_sources() {
    assert_rejected(
        "listen = true\n[relay]\nname = [1]\nurls = [1]\n[[mirror]]\ndir = \"sideways\"",
        &[
            ("ZEOLITE_STORE_ARCHIVE", "x"),
            ("dbb", "x"),
            ("query.max_limit", "99999999999999999999"),
        ],
        &[
            "a.toml:1: listen must be an IP address and a port",
            "a.toml:3: relay.name must be a string",
            "a.toml:4: relay.urls must be a list, each a ws or wss URL",
            "a.toml:6: mirror.0.dir must be \"down\" or \"up\" or \"both\"",
            "flag: store.archive must be true or false",
            "flag: unknown key dbb; did you mean db?",
            "flag: query.max_limit must be an integer from 1 to 4294967295, or \"unlimited\"",
            "a.toml:5: mirror.0.url is missing",
        ],
    );
}

#[test]
fn invalid_config_errors_include_line_and_hint() {
    let mirror = |rest: &str| format!("[[mirror]]\nurl = \"ws://a\"\n{rest}");
    for (file, error) in [
        ("\n[limit]\nfilters_max = 1", "3: unknown key limit.filters_max; did you mean limits."),
        ("[store]\nlisten = 1", "2: unknown key store.listen; did you mean listen?"),
        ("[store.more]\nx = 1", "1: unknown key store.more"),
        ("[[relay]]\nname = \"x\"", "1: unknown key relay"),
        ("a = 1\na = 2", "2: duplicate key; a is already set on line 1: keep one"),
        (
            "\n[clients]\n[store]\n [ clients ] # more",
            "4: duplicate key; the table [clients] already begins on line 2: move",
        ),
        ("relay.name = 'a'\n[relay]", "2: duplicate key; the table [relay] already begins further"),
        ("[mirror]\n[mirror]", "2: duplicate key; to have several, begin each with [[mirror]]"),
        ("[store]\nlog = 1", "2: unknown key store.log; did you mean log? In a file, it must"),
        ("\n\nlisten = ", "3: "),
        ("db = \" \"", "1: db must be "),
        ("log = \"loud=very=much\"", "1: log must be "),
        ("relay.pubkey = \"npub1x\"", "1: relay.pubkey must be "),
        ("relay.contact = \"me\"", "1: relay.contact must be "),
        ("relay.contact = \"JavaScript:alert(1)\"", "1: relay.contact must be "),
        ("relay.contact = \"data:text/html,a\"", "1: relay.contact must be "),
        ("relay.icon = \"icon.png\"", "1: relay.icon must be "),
        ("server.connections_max = 0", "1: server.connections_max must be "),
        ("store.map_bytes = \"10 kB\"", "1: store.map_bytes must be a size from 1 MiB to 64 TiB"),
        ("policy.kinds = 70000", "1: policy.kinds must be "),
        ("policy.accept_mentions = true", "1: policy.accept_mentions needs policy.authors_only"),
        ("[kind]\nkind = 1\ntags_max = true", "3: kind.0.tags_max must be "),
        ("[[kind]]\nkind = 1\n[[kind]]\nkind = 1", "3: kind.1: kind 1 is configured twice"),
        (&mirror(&mirror("")), "3: mirror.1: the name \"a\" is used twice"),
        // Ignoring a misspelt filter field would match more events than intended.
        (&mirror("filter = '{\"kind\":[1]}'"), "3: mirror.0.filter is not usable: "),
        (&mirror("filter = { kinds = [1] }"), "3: mirror.0.filter must be "),
        (&mirror("since = 5\nuntil = 4"), "1: mirror.0: the filter matches nothing"),
        ("[[fee]]\namount = 1\npurpose = 'subscription'", "1: fee.0: period_s and purpose"),
        ("[[fee]]\namount = 1\nkinds = [1]", "1: fee.0: kinds needs purpose"),
        ("[[retention]]", "1: retention.0: the rule is empty"),
        ("[[retention]]\nkinds = [\"9-1\"]", "2: retention.0.kinds must be a list"),
    ] {
        assert_rejected(file, &[], &[&format!("a.toml:{error}")]);
    }
    for (value, bound) in UPPER_BOUNDS {
        let errors = read_with("", &[(value, "3_000_000"), (bound, "2_000_000")]).expect_err(value);
        assert!(errors.contains(&format!("flag: {value} is above {bound}")), "{errors:?}");
    }
}

#[test]
fn mirror_has_either_url_or_urls() {
    let people = format!("people = ['{NPUB}']");
    for (table, error) in [
        ("dir = 'up'", "1: mirror.0.url is missing; name the upstream in url, or several in urls"),
        ("url = 'ws://a'\nurls = ['ws://b']", "1: mirror.0 has both url and urls"),
        ("urls = []", "2: mirror.0.urls is empty"),
        ("urls = ''", "2: mirror.0.urls is empty"),
        ("urls = ['ws://a', 'ftp://b']", "2: mirror.0.urls must be a list, each a ws or wss URL"),
        (&people, "1: mirror.0.url is missing: the collector needs a source for the people"),
        ("url = 'ws://a'\npeople = []", "3: mirror.0.people is empty"),
        ("url = 'ws://a'\nfollows = true", "1: mirror.0: follows needs people"),
    ] {
        assert_rejected(&format!("[[mirror]]\n{table}"), &[], &[&format!("a.toml:{error}")]);
    }
}

#[test]
fn collector_and_upstreams_settings_round_trip() {
    let first = read(&format!(
        "[upstreams]\nsockets_max = 8\n\
         [[mirror]]\nurls = ['ws://a', 'ws://b', 'ws://A/']\n\
         [[mirror]]\nurls = 'ws://c'\n\
         [[mirror]]\nurl = 'ws://d'\npeople = ['{NPUB}']\nfollows = true"
    ));
    let mut mirrors = Vec::new();
    for mirror in &first.config.mirror {
        let hosts: Vec<_> = mirror.upstreams().iter().map(|url| url.authority()).collect();
        mirrors.push((mirror.name.as_str(), hosts.join(" "), mirror.is_collector()));
    }
    let expected =
        [("a", "a b".into(), true), ("c", "c".into(), false), ("people", "d".into(), true)];
    assert_eq!(mirrors, expected);
    assert_eq!(first.config.upstreams.sockets_max, 8);
    assert_eq!(read(&first.to_toml()).config, first.config);
}

#[test]
fn only_unknown_cpu_features_cause_a_warning() {
    let resolved = read_with("", &[("ZEOLITE_CPU_FEATURES_OFF", "sha,avx")]).expect("no error");
    let expected = "flag: avx is ignored; the known CPU features are sha, avx2, bmi2, avx512ifma";
    assert_eq!(resolved.warnings, [expected]);
}

#[test]
fn unknown_variables_are_accepted_with_a_warning() {
    let variables = [("ZEOLITE_PORT", "tcp://a:1"), ("ZEOLITE_SEED", "7")];
    let resolved = read_with("", &variables).expect("a usable configuration");
    assert_eq!(resolved.warnings, ["flag: no such setting; it is ignored"]);
}

#[test]
fn empty_variable_does_not_publish_the_private_kinds() {
    let read = |value| read_with("", &[("ZEOLITE_AUTH_PRIVATE_KINDS", value)]);
    for blank in ["", " ", "\r\n"] {
        assert!(read(blank).is_err_and(|errors| errors[0].contains("set it to []")), "{blank:?}");
    }
    assert!(read("[]").expect("an explicit list").config.auth.private_kinds.is_empty());
}

#[test]
fn printed_config_round_trips() {
    let first = read(&format!(
        "relay.name = 'The \"relay\"'\n\
         [[mirror]]\nurl = \"wss://Relay.example/\"\nsince = 5\n\
         filter = '{{\"authors\":[\"{NPUB}\"]}}'\n\
         [[mirror]]\nurl = \"ws://127.0.0.1:7447\"\nname = \"local\"\n\
         [[kind]]\nkind = 7\nage_s_max = 60\n\
         [[retention]]\nkinds = [7, \"1000-1999\"]\nage_s_max = 604800"
    ));
    let [mirror, local] = &first.config.mirror[..] else { panic!("two mirrors") };
    assert_eq!((mirror.name.as_str(), local.name.as_str()), ("relay.example", "local"));
    let filter = Filter::from_json(&format!("{{\"authors\":[\"{KEY}\"],\"since\":5}}"));
    assert_eq!(Ok(&mirror.filter), filter.as_ref());
    assert_eq!(read(&first.to_toml()).config, first.config);
}

/// Uncommenting every default in `config --example` must yield the default configuration.
#[test]
fn uncommented_example_equals_default_config() {
    let example = example();
    let (tables, _arrays) = example.split_once("#[[").expect("arrays of tables");
    let is_setting = |line: &&str| !line.starts_with("# ") && !line.ends_with('>');
    let lines: Vec<_> = tables.lines().filter(is_setting).collect();
    assert_eq!(read(&lines.join("\n").replace('#', "")).config, Config::default());
    assert!(lines.len() > 90, "{example}");
}

#[test]
fn reference_lists_every_setting() {
    let mut config = Config::with_table_arrays(|_| 1);
    let settings = config.settings("");
    let row = |setting: &Setting<'_>| {
        let name = setting.key.replace(".0.", ".");
        let default = match &setting.default {
            _ if name == "mirror.url" => "this or `mirror.urls`".to_owned(),
            _ if setting.is_required => "required".to_owned(),
            Some(value) => format!("`{value}`"),
            None => "not set".to_owned(),
        };
        format!("| `{name}` | {default} | {} | {} |\n", setting.accepts, setting.help)
    };
    let tables = settings.chunk_by(|one, other| one.table == other.table).map(|table| {
        let rows: String = table.iter().map(row).collect();
        format!("| key | default | accepts | meaning |\n|---|---|---|---|\n{rows}")
    });
    zeolite_testkit::check_tables("docs/reference/settings.md", &tables.collect::<Vec<_>>());
}

/// Mirrors save the digest with their sync state, and resync if it changes.
#[test]
fn rules_digest_hashes_only_non_default_settings_by_their_keys() {
    let unchanged = concat!(
        r#"[["policy",{}],["limits",{}],["kind",[]],["retention",[]],"#,
        r#"["store.events_bytes_max",null],["store.archive_age_s_max",null],"#,
        r#"["relay.urls",[]],["auth.republish",false]]"#,
    );
    for file in ["", "policy.plugin_fail = 'closed'\nlimits.filters_max = 200\nrelay.name = 'a'"] {
        assert_eq!(read(file).config.rules_fingerprint(), unchanged, "{file}");
    }
    let file = "policy.kinds = [7, 1]\npolicy.plugin_fail = 'open'\nlimits.event_tags_max = 9\n\
        store.events_bytes_max = '1 GiB'\nrelay.urls = ['wss://a.example']\nauth.republish = true\n\
        [[kind]]\nkind = 1\ntags_max = 2\n[[retention]]\nkinds = ['1-7']\nage_s_max = '1d'";
    let changed = concat!(
        r#"[["policy",{"kinds":[1,7],"plugin_fail":"open"}],["limits",{"event_tags_max":9}],"#,
        r#"["kind",[{"kind":1,"tags_max":2}]],["retention",[{"age_s_max":86400,"kinds":["1-7"]}]],"#,
        r#"["store.events_bytes_max",1073741824],["store.archive_age_s_max",null],"#,
        r#"["relay.urls",["wss://a.example"]],["auth.republish",true]]"#,
    );
    assert_eq!(read(file).config.rules_fingerprint(), changed);
    assert_eq!(read("").config.rules_digest().digest, 0xe5f9abcf_bf56637e_735828e7_9678c5a7);
    assert_eq!(read(file).config.rules_digest().digest, 0x3f01b586_9f917489_53e8f396_46b5e6fe);
}
