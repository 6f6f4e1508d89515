//! The relay's limits apply to mirrored events as well as to client messages.

use serde_json::{Value, json};
use zeolite_testkit::{Factory, ids_of, now};

use crate::fake_relay::{Behaviour, FakeRelay};
use crate::support::{Mirror, finding};

/// The default of `limits.message_bytes_max`.
const LIMIT: usize = 512 << 10;

#[test]
fn oversized_events_are_rejected_so_an_export_can_be_reimported() {
    let mut factory = Factory::new(81);
    let json_max = LIMIT - r#"["EVENT",]"#.len();
    let hinted = json!(["p", factory.pubkey(1), "\u{1}".repeat(63)]);
    let mut of_size = |bytes: usize| {
        let tag = "x".repeat(LIMIT - 1000);
        factory.draft(0).tag(&["long", &tag]).padded_to(bytes).build()
    };
    let fitting = [of_size(json_max)];
    let too_large = [
        of_size(json_max + 1),
        factory.draft(0).content(&"\u{1}".repeat(100_000)).build(),
        factory.draft(0).tags(Value::Array(vec![hinted; 1500])).build(),
    ];
    let upstream = FakeRelay::start(Behaviour::default());
    upstream.add_events(&fitting);
    upstream.add_events(&too_large);
    let mirror = Mirror::new();
    let summary = mirror.run(&upstream.url, "--once").json();
    assert_eq!((&summary["stored"], &summary["blocked"]), (&json!(1), &json!(3)), "{summary}");
    assert_eq!(mirror.ids(), ids_of(&fitting));

    for line in ["export --db db --out all.ndjson", "import all.ndjson --db copy --strict"] {
        let output = mirror.0.command_of(env!("CARGO_BIN_EXE_zeolite-relay"), line).output();
        assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{output:?}");
    }
}

#[test]
fn event_beyond_a_local_limit_is_reported_as_a_local_rejection_in_every_run() {
    let mut factory = Factory::new(82);
    let event =
        factory.draft(0).at(now() - 7_200).content("hello").tag(&["t", "a"]).tag(&["t", "b"]);
    let (event, early) = (event.build(), factory.note(0, now() + 7_200, ""));
    let shadow = r#"while read -r line; do
        printf '{"id":"%.64s","action":"shadowReject"}\n' "${line#*'"id":"'}"
    done"#;
    for (config, event) in [
        ("limits.content_chars_max = 4", &event),
        ("limits.event_tags_max = 1", &event),
        ("limits.created_at_past_s_max = 60", &event),
        ("limits.created_at_future_s_max = 60", &early),
        ("[[kind]]\nkind = 1\ncontent_bytes_max = 4", &event),
        ("policy.plugin = 'sh shadow.sh'", &event),
    ] {
        let (upstream, mirror) = (FakeRelay::start(Behaviour::default()), Mirror::new());
        upstream.add_events(std::slice::from_ref(event));
        mirror.0.write("a.toml", config);
        mirror.0.write("shadow.sh", shadow);
        for _ in 0..3 {
            let summary = mirror.ok(&upstream.url, "--once --config a.toml");
            let rejected = finding(&summary, "refused_here").map(|note| &note["count"]);
            assert_eq!((rejected, &summary["invalid"]), (Some(&json!(1)), &json!(0)), "{config}");
        }
    }
}
