//! Which events a query finds: in the index, in the tail of the log, and live.

use std::collections::BTreeSet;
use std::time::Duration;

use bech32::{Bech32, Hrp};
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use zeolite_filter_index::FilterIndex;
use zeolite_search::{Document, IndexOpener, SearchRequest};
use zeolite_testkit::{Factory, TestRng, for_seeds, id_of, ids_of, oracle_matches};

use crate::{Fixture, TIME, ids, parse, profile, request, search_kinds};

/// A text, queries that find it, and queries that do not.
pub(crate) type Case = (&'static str, &'static [&'static str], &'static [&'static str]);

const CASES: [Case; 18] = [
    ("Crème BRÛLÉE", &["creme brulee", "CRÈME", "cre\u{300}me"], &["crem"]),
    ("Straße Łódź İstanbul Việt", &["strasse", "lodz", "istanbul", "viet"], &[]),
    ("ＦＵＬＬ ﬁne 𝐁𝐨𝐥𝐝 ｶﾞｲﾄﾞ", &["full fine bold", "ガイド"], &["カイト"]),
    ("Привет, МОЙ ΟΔΟΣ", &["привет мой", "οδος"], &["мои"]),
    ("नमस्ते दुनिया", &["नमस्ते"], &["नमस"]),
    ("#Zapathon❤️today", &["zapathon", "#zapathon", "today", "❤️"], &["*", "\""]),
    (
        "see https://www.Example.com/path?q=1 now",
        &["example.com", "http://example.com/path", "now"],
        &["http://example.com/x"],
    ),
    ("thanks nostr:npub1abc, again", &["thanks again"], &["nostr"]),
    ("https://a.example/b写真です", &["写真"], &[]),
    (
        "red green blue",
        &["blue red", "\"red green\"", "“green blue”", "\"red green"],
        &["\"green red\"", "\"red blue\""],
    ),
    (
        "apple pie",
        &["apple -cake", "apple -\"pie apple\"", "-cake", "apple - pie"],
        &["apple -pie", "apple -\"apple pie\""],
    ),
    (
        "cats AND dogs",
        &["AND", "cats include:spam language:en", "include:spam", "cats*"],
        &["cats OR dogs"],
    ),
    ("at 12:30 don't", &["12:30", "don’t"], &["12:31"]),
    (
        "東京都、大阪",
        &["東京", "京都", "東京都", "東", "都", "大阪 東京", "都、大"],
        &["都大", "京東", "大阪 -京"],
    ),
    ("新しいiPhone用ケース", &["iphone", "iPhone用", "いiphone用ケ"], &["iphone新"]),
    ("ខ្ញុំស្រឡាញ់ភាសាខ្មែរ ຂ້ອຍຮັກພາສາລາວ မြန်မာစကား", &["ភាសា", "ພາສາ", "စကား"], &[]),
    ("a b c d e f g h i j", &["\"a b c d e f g h i j\""], &["\"a b c d e f g h i k\""]),
    ("Donaudampfschifffahrtsgesellschaft", &["donaudampfschifffahrtsgesellschaft"], &["donau"]),
];

/// For each language: space-separated words, and `|`-separated fillers to put between them.
const LANGUAGES: [(&str, &str); 4] = [
    (
        "東京 京都 猫 寿司 ラーメン ビットコイン おはよう ありがとう 天気 電車 新幹線 桜 食べる 美味しい 日本語 \
         勉強 コーヒー 人々 会社 週末 映画 音楽 お茶 温泉 リレー",
        "は|が|を|の|です。|、|",
    ),
    (
        "北京 中国 比特币 茶 朋友 今天 天气 学习 电脑 手机 咖啡 自由 网络 去中心化 谢谢 你好 工作 大学生 火锅 \
         电影 书 旅行 经济 开源 中华人民共和国国务院",
        "的|了|是|，|。|",
    ),
    (
        "สวัสดี ขอบคุณ กรุงเทพ ประเทศไทย อาหาร น้ำ ข้าว แมว กาแฟ ทำงาน โรงเรียน เพื่อน ความรัก ทะเล ภูเขา ตลาด \
         เงิน บิตคอยน์ วันนี้ อร่อย หนังสือ เพลง รถไฟ ฝน ต้มยำกุ้ง",
        "และ|ที่|ครับ | |",
    ),
    (
        "서울 한국 비트코인 안녕하세요 감사 친구 학교 커피 김치 사랑 날씨 오늘 영화 음악 여행 고양이 컴퓨터 집 책 \
         바다 지하철 회사 주말 자유 공부",
        "은 |를 |에서 |입니다. | |",
    ),
];

fn is_live_candidate(request: &SearchRequest, event: &Value) -> bool {
    let (mut index, mut is_found) = (FilterIndex::new(), false);
    index.insert(&request.filter_lists(), ());
    index.candidates(&Document::new(parse(event).view(), &search_kinds()), |()| is_found = true);
    is_found
}

pub(crate) fn is_live_match(request: &SearchRequest, event: &Value) -> bool {
    is_live_candidate(request, event) && request.matches(parse(event).view())
}

#[test]
fn unindexed_indexed_and_live_events_match_the_same_queries() {
    check_cases(&CASES);
}

pub(crate) fn check_cases(cases: &[Case]) {
    let mut factory = Factory::unsigned(1);
    let notes: Vec<_> = cases.iter().map(|(text, ..)| factory.note(0, TIME, text)).collect();
    Fixture::with(&notes).before_and_after_indexing(|fixture| {
        for (note, &(text, hits, misses)) in notes.iter().zip(cases) {
            for query in hits.iter().chain(misses) {
                let request = request(&[json!({"search": format!("sort:recent {query}")})]);
                let is_stored = fixture.run(&request).contains(&id_of(note));
                let is_live = is_live_match(&request, note);
                assert_eq!([is_stored, is_live], [hits.contains(query); 2], "{query} in {text}");
            }
        }
    });
}

#[test]
fn hundred_asian_words_find_what_a_substring_search_finds() {
    let (mut factory, mut rng) = (Factory::unsigned(1), TestRng::seed_from_u64(1));
    let (mut notes, mut all_words) = (Vec::new(), Vec::new());
    for (words, joints) in LANGUAGES {
        let (words, joints): (Vec<_>, Vec<_>) =
            (words.split(' ').collect(), joints.split('|').collect());
        for _ in 0..150 {
            let parts = [&words, &joints].repeat(rng.random_range(1..8));
            let text: String = parts.iter().map(|list| *list.choose(&mut rng).unwrap()).collect();
            notes.push(factory.note(0, TIME + notes.len() as u64, &text));
        }
        all_words.extend(words);
    }
    assert_eq!(all_words.len(), 100);
    Fixture::with(&notes).before_and_after_indexing(|fixture| {
        for word in &all_words {
            let expected = ids_of(
                notes.iter().filter(|note| note["content"].as_str().unwrap().contains(word)),
            );
            assert!(!expected.is_empty(), "{word}");
            let found = fixture.find(&format!("{word} sort:recent"));
            assert_eq!(BTreeSet::from_iter(found), expected, "{word}");
        }
    });
}

#[test]
fn random_filters_find_what_a_naive_search_finds() {
    for_seeds(2, |rng| {
        let word = |rng: &mut TestRng| format!("w{}", rng.random_range(0..6));
        let (mut factory, mut fixture, mut notes) =
            (Factory::unsigned(1), Fixture::with(&[]), Vec::new());
        for at in 0..900 {
            let text: Vec<_> = (0..rng.random_range(1..9)).map(|_| word(rng)).collect();
            let draft = factory.draft(rng.random_range(0..20)).kind(*[1, 42].choose(rng).unwrap());
            let draft = draft.at(TIME - at).tag(&["g", &word(rng)]).tag(&["g", &word(rng)]);
            notes.push(draft.content(&text.join(" ")).build());
        }
        for part in notes.chunks(430) {
            fixture.catch_up();
            fixture.add(part);
        }
        for _ in 0..100 {
            let mut phrase =
                || (0..rng.random_range(1..3)).map(|_| word(rng)).collect::<Vec<_>>().join(" ");
            let [one, two, not] = [phrase(), phrase(), phrase()];
            let (search, limit) =
                (format!(r#""{one}" "{two}" -"{not}" sort:recent"#), rng.random_range(0..60));
            let mut filter = json!({"search": search, "limit": limit});
            for (name, value) in [
                ("kinds", json!([42, 7])),
                ("authors", (0..rng.random_range(0..16)).map(|at| factory.pubkey(at)).collect()),
                (*["#g", "&g"].choose(rng).unwrap(), json!([word(rng), word(rng)])),
                ("since", json!(TIME - rng.random_range(300..900))),
                ("until", json!(TIME - rng.random_range(0..600))),
                ("ids", json!(ids(notes.iter().step_by(20)))),
            ] {
                if rng.random_bool(0.2) {
                    filter[name] = value;
                }
            }
            let expected = notes.iter().filter(|note| {
                let has = |phrase| note["content"].as_str().unwrap().contains(phrase);
                has(&one) && has(&two) && !has(&not) && oracle_matches(note, &filter)
            });
            assert_eq!(
                fixture.search(std::slice::from_ref(&filter)),
                ids(expected.take(limit)),
                "{filter}"
            );
        }
    });
}

/// Covers both short texts, whose indexed positions wrap around, and long texts.
#[test]
fn phrase_is_found_at_any_position_and_never_with_a_gap() {
    let mut factory = Factory::unsigned(1);
    let (mut notes, mut expected) = (Vec::new(), Vec::new());
    for (before, gap) in
        (0..20).chain(396..416).flat_map(|before| (0..34).map(move |gap| (before, gap)))
    {
        let text = format!("{}green {}tea", "x ".repeat(before), "x ".repeat(gap));
        notes.push(factory.note(0, TIME, &text));
        expected.extend(ids(notes.last().filter(|_| gap == 0)));
    }
    Fixture::with(&notes).before_and_after_indexing(|fixture| {
        let found = fixture.search(&[json!({"search": r#""green tea""#, "limit": 40})]);
        assert_eq!(BTreeSet::from_iter(&found), BTreeSet::from_iter(&expected));
    });
}

#[test]
fn long_text_is_truncated_only_if_normalisation_expands_it() {
    let mut factory = Factory::unsigned(1);
    let notes = ["ｷ", "㌖"].map(|one| factory.note(0, TIME, &(one.repeat(21_000) + " end")));
    assert_eq!(Fixture::with(&notes).find("end"), ids(&notes[..1]));
}

#[test]
fn words_are_intersected_across_thousands_of_entries() {
    let mut factory = Factory::unsigned(1);
    let text = |n: u64| format!("a{} b{} c{}", n % 3, n % 7, n % 1_500);
    let notes: Vec<_> = (0..4_000).map(|n| factory.note(0, TIME - n, &text(n))).collect();
    let mut fixture = Fixture::with(&notes);
    fixture.catch_up();
    for (words, first, step) in (0..21)
        .map(|n| (format!("a{} b{}", n % 3, n % 7), n, 21))
        .chain([("a1 c1".into(), 1, 1_500), ("c1499 a2".into(), 1_499, 1_500)])
    {
        let expected = ids(notes[first..].iter().step_by(step));
        assert_eq!(fixture.find(&format!("{words} sort:recent")), expected, "{words}");
    }
}

#[test]
fn text_is_read_from_the_fields_of_each_kind() {
    let mut factory = Factory::unsigned(1);
    let events = [
        (0, r#"{"about":"yes","lud16":"no","name":5}"#, ["alt", "no"]),
        (1, "", ["t", "yes"]),
        (30_018, r#"{"name":"yes","no":1}"#, ["d", "no"]),
        (30_023, "", ["summary", "yes"]),
        (30_000, "no", ["title", "yes"]),
        (40, "no JSON", ["d", ""]),
        (7, "no", ["title", "no"]),
    ];
    let events =
        events.map(|(kind, text, tag)| factory.draft(0).kind(kind).content(text).tag(&tag).build());
    Fixture::with(&events).before_and_after_indexing(|fixture| {
        assert_eq!(BTreeSet::from_iter(fixture.find("yes")), ids_of(&events[..5]));
        assert!(fixture.find("no").is_empty());
    });
}

#[test]
fn keys_and_ids_are_looked_up() {
    let mut factory = Factory::unsigned(1);
    let (note, person) = (factory.note(0, TIME, "text"), profile(&mut factory, 0, "name"));
    let fixture = Fixture::with(&[note.clone(), person.clone(), factory.note(1, TIME, "other")]);
    let encode = |prefix, bytes: &[u8]| {
        bech32::encode::<Bech32>(Hrp::parse(prefix).unwrap(), bytes).unwrap()
    };
    let after_long_relay = |bytes: &[u8]| [&[1, 200][..], &[b'x'; 200], &[0, 32], bytes].concat();
    let (id, key) = (parse(&note).id().0, parse(&note).pubkey().0);
    for (text, expected) in [
        (id_of(&note), &note),
        (format!("nostr:{} include:spam", encode("note", &id)), &note),
        (encode("nevent", &after_long_relay(&id)), &note),
        (factory.pubkey(0).to_uppercase(), &person),
        (encode("npub", &key), &person),
        (encode("nprofile", &after_long_relay(&key)), &person),
    ] {
        assert_eq!(fixture.find(&text), ids([expected]), "{text}");
        assert!(fixture.search(&[json!({"search": text, "kinds": [7]})]).is_empty());
    }
    assert_eq!(
        fixture.search(&[json!({"search": encode("npub", &key), "kinds": [1]})]),
        ids([&note])
    );
}

#[test]
fn random_text_used_as_query_finds_itself() {
    for_seeds(1, |rng| {
        let parts: Vec<_> =
            "a,É,ß, ,-,|,:,://,/,東,ｶ,ﾞ,ำ,\u{301},\u{200d},ﷺ,🔥,\0,\n,한".split(',').collect();
        let mut text =
            || (0..rng.random_range(0..9)).map(|_| *parts.choose(rng).unwrap()).collect();
        let texts: Vec<String> = (0..100).map(|_| text()).collect();
        let mut factory = Factory::unsigned(1);
        let notes: Vec<_> =
            texts.iter().map(|text| factory.note(0, TIME, &format!("x {text}"))).collect();
        Fixture::with(&notes).before_and_after_indexing(|fixture| {
            for (note, text) in notes.iter().zip(&texts) {
                fixture.find(text);
                let found = fixture.find(&format!("\"x {text}\" sort:recent"));
                assert!(found.contains(&id_of(note)), "{text:?}");
            }
        });
    });
}

#[test]
fn live_search_is_indexed_under_its_rarest_word() {
    let mut factory = Factory::unsigned(1);
    let notes = ["frequent", "frequent rare", "other"].map(|text| factory.note(0, TIME, text));
    let mut fixture = Fixture::with(&notes);
    fixture.catch_up();
    let request = request(&[json!({"kinds": [1], "search": "frequent rare", "limit": 0})]);
    fixture.run(&request);
    assert_eq!(notes.map(|note| is_live_candidate(&request, &note)), [false, true, false]);
}

#[test]
fn zero_time_budget_returns_no_results_and_no_error() {
    let mut fixture = Fixture::with(&[Factory::unsigned(1).note(0, TIME, "word")]);
    fixture.catch_up();
    for (time_max, events) in [(Duration::MAX, 1), (Duration::ZERO, 0)] {
        (fixture.index, fixture.indexer) =
            IndexOpener::new(4).open(&fixture.store, search_kinds(), time_max);
        assert_eq!(fixture.find("word").len(), events);
    }
}
