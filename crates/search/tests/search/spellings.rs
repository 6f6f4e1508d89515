//! Spelling variants must match each other in the index, in the unindexed log and in live events.

use std::collections::BTreeSet;

use rand::RngExt;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};
use zeolite_search::ExactSearch;
use zeolite_testkit::{Factory, TestRng, for_seeds, for_seeds_including, id_of, ids_of};

use crate::matching::{Case, check_cases, is_live_match};
use crate::{Fixture, TIME, parse, request};

/// The spellings of one word, with spaces between them. No two lines are the same word.
const WORDS: [&str; 51] = [
    "καλημέρα ΚΑΛΗΜΕΡΑ Καλημερα καλημε\u{301}ρα",
    "οδός ΟΔΟΣ ὁδός",
    "προϊόν ΠΡΟΪΟΝ προιον",
    "ёлка елка ЁЛКА е\u{308}лка",
    "замок за\u{301}мок замо\u{301}к",
    "мой МОЙ мои\u{306}",
    "мои МОИ",
    "її ЇЇ",
    "іі",
    "м'яч м’яч мʼяч",
    "ışık IŞIK isik",
    "İzmir izmir İZMİR i\u{307}zmir",
    "Größe GRÖSSE GRÖẞE grosse",
    "cœur COEUR CŒUR",
    "Đường duong ĐƯỜNG đươ\u{300}ng",
    "مُحَمَّد محمد محـــمد ﻣﺤﻤﺪ",
    "أحمد احمد",
    "إسلام اسلام",
    "كتاب کتاب",
    "می\u{200c}روم ميروم",
    "2026 ٢٠٢٦ ۲۰۲۶ २०२६ ２０２６",
    "שָׁלוֹם שלום",
    "ｎｏｓｔｒ NOSTR 𝐍𝐨𝐬𝐭𝐫 nos\u{ad}tr",
    "ラーメン らーめん ﾗｰﾒﾝ",
    "がき ガキ ｶﾞｷ か\u{3099}き",
    "かき カキ",
    "한글 \u{1112}\u{1161}\u{11ab}\u{1100}\u{1173}\u{11af}",
    "कम",
    "काम",
    "कमी",
    "ปู",
    "ปี",
    "ข้าว",
    "ข่าว",
    "❤ ❤\u{fe0f} ❤\u{fe0e}",
    "❤\u{fe0f}\u{200d}🔥 ❤\u{200d}🔥",
    "🔥",
    "👍 👍🏽 👍🏿",
    "👩\u{200d}💻 👩🏾\u{200d}💻",
    "👩",
    "👨\u{200d}👩\u{200d}👧",
    "🇺🇸🇪🇸",
    "🇸🇪",
    "🏴",
    "🏴\u{e0067}\u{e0062}\u{e0073}\u{e0063}\u{e0074}\u{e007f}",
    "🏴\u{e0067}\u{e0062}\u{e0077}\u{e006c}\u{e0073}\u{e007f}",
    "1\u{fe0f}\u{20e3} 1\u{20e3}",
    "7\u{fe0f}\u{20e3}",
    "‼ ‼\u{fe0f}",
    "₿",
    "ﷺ",
];

const PASTED_TEXT_CASES: [Case; 12] = [
    (
        "at https://www.site.example/a/b/c/d/e/f/g/Final_Report.pdf?x=1#top.",
        &[
            "https://www.site.example/a/b/c/d/e/f/g/Final_Report.pdf?x=1#top",
            "http://site.example/a",
            "www.site.example",
            "site.example/a/b",
            "final_report.pdf",
            "report",
        ],
        &["site.example/b", "other.example/a/b/c/d/e/f/g/Final_Report.pdf?x=1#top", "report.png"],
    ),
    (
        "https://m.example/0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef.jpg",
        &[
            "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef.jpg",
            "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef",
            "jpg -0123456789ab -0123456789abcdee",
        ],
        &["0123456789ab", "0123456789abcdee", "abcdef"],
    ),
    ("C:\\Users\\me\\notes.txt /etc/hosts", &["C:\\Users\\me", "notes.txt", "/etc/hosts"], &[]),
    (
        "got error:timeout in std::io",
        &["error:timeout", "std::io", "got nsfw:false domain:a.example Sentiment:neutral"],
        &["error:refused", "timeout:error"],
    ),
    ("push --force", &["push --force"], &["push -force"]),
    ("gm☕\u{fe0f}🤙🏻all", &["☕", "🤙", "☕🤙", "gm all"], &["🍵"]),
    ("Zeolite™ step1\u{fe0f}\u{20e3}", &["\"zeolite\"", "™", "1\u{fe0f}\u{20e3}"], &[]),
    (
        "relays cities boxes heroes notes his news",
        &["relay", "city", "box", "hero", "note", "relay -relay"],
        &["\"relay\"", "rela", "not", "hi", "new"],
    ),
    ("relay city class", &["relays", "cities", "classes"], &["clas"]),
    (
        "#BitcoinBob HTTPServer alice21 ПриветМир",
        &["bob", "bitcoin bob", "bitcoinbob", "server", "http", "alice", "мир"],
        &["\"bob\"", "coin", "bo", "21"],
    ),
    ("NostrRelays URLs", &["relay", "url"], &["ls"]),
    ("TheVeryLongNameOfBitcoin", &["bitcoin"], &[]),
];

const HALF_SPACE_CASES: [Case; 6] = [
    (
        "آب\u{200c}میوه تازه",
        &["آب میوه", "میوه", "آبمیوه", "آب\u{200c}میوه", "آب\u{200c}میوه تازه"],
        &["\"میوه\"", "میو"],
    ),
    ("یک آب میوه", &["آب\u{200c}میوه", "یک آب\u{200c}میوه"], &["\"آب\u{200c}میوه\""]),
    ("میوه و آب", &[], &["آب\u{200c}میوه"]),
    ("دانش\u{200c}آموز\u{200c}ها", &["دانش", "آموز", "دانش آموز ها"], &[]),
    ("Laptop\u{200c}ها ab1\u{200c}\u{20e3} \u{200c}x\u{200c}", &["laptop", "x"], &[]),
    ("शक्\u{200c}तिमान", &["शक्तिमान"], &["तिमान"]),
];

const ARTICLE_CASES: [Case; 6] = [
    ("طلع الْقَمَر", &["قمر", "القمر", "طلع قمر"], &["\"قمر\"", "مر"]),
    ("بيت كبير", &["البيت", "البيت الكبير"], &["\"البيت\""]),
    ("الحب الله الآن", &["حب"], &["له", "أن"]),
    ("הַבַּיִת הגדול", &["בית", "בית גדול"], &["\"בית\""]),
    ("ספר חדש", &["הספר"], &["פר"]),
    ("ההורים", &["הורים"], &["ורים"]),
];

const QUOTE_CASES: [Case; 2] = [
    (
        "red green blue",
        &[
            "«red green»",
            "« red green » blue",
            "»red green«",
            "「red green」",
            "＂red green＂",
            "red -«green red»",
        ],
        &[
            "«green red»",
            "‹green red›",
            "「green red」",
            "『green red』",
            "＂green red＂",
            "red -「green blue」",
        ],
    ),
    ("say «yes» to tea", &["\"say «yes» to\"", "「say \"yes\" to」"], &["\"say «yes» tea\""]),
];

#[test]
fn half_space_divides_a_word_into_parts() {
    check_cases(&HALF_SPACE_CASES);
}

#[test]
fn half_space_in_a_query_does_not_join_the_parts_of_compound_words() {
    check_cases(&[
        ("MyLaptop and BagShop", &["laptop", "bag"], &["laptop\u{200c}bag"]),
        ("MyLaptop\u{200c}ها", &["laptop", "mylaptop\u{200c}ها"], &["laptop\u{200c}ها"]),
    ]);
}

#[test]
fn words_are_found_with_and_without_the_definite_article() {
    check_cases(&ARTICLE_CASES);
}

#[test]
fn phrase_ends_at_a_quote_of_the_kind_that_began_it() {
    check_cases(&QUOTE_CASES);
}

#[test]
fn spellings_of_a_word_find_each_other_and_no_other_word() {
    let mut factory = Factory::unsigned(1);
    let mut write = |text| (text, factory.note(0, TIME, &format!("({text})")));
    let words = WORDS.map(|line| Vec::from_iter(line.split(' ').map(&mut write)));
    let notes: Vec<_> = words.iter().flatten().map(|(_, note)| note.clone()).collect();
    Fixture::with(&notes).before_and_after_indexing(|fixture| {
        for spellings in &words {
            let expected = ids_of(spellings.iter().map(|(_, note)| note));
            for (text, _) in spellings {
                assert_eq!(find_stored_and_live(fixture, &notes, text), expected, "{text}");
                let exact = ExactSearch::parse(text).unwrap();
                let selected = notes.iter().filter(|note| exact.matches(parse(note).view()));
                assert_eq!(ids_of(selected), expected, "exactly {text}");
            }
        }
    });
}

#[test]
fn links_names_plurals_and_parts_are_found() {
    check_cases(&PASTED_TEXT_CASES);
}

#[test]
fn query_that_is_cut_inside_a_word_finds_its_text() {
    let mut factory = Factory::unsigned(1);
    let links = (0..10).map(|at| format!("{}.example{}", "x".repeat(at), "/directory".repeat(40)));
    let mention = format!("look nostr:nevent1{}", "q".repeat(300));
    let notes: Vec<_> = links.chain([mention]).map(|link| factory.note(0, TIME, &link)).collect();
    Fixture::with(&notes).before_and_after_indexing(|fixture| {
        for note in &notes {
            let text = note["content"].as_str().unwrap();
            assert!(find_stored_and_live(fixture, &notes, text).contains(&id_of(note)), "{text}");
        }
    });
}

/// Returns the ids of the stored matches, after asserting that live matching agrees.
fn find_stored_and_live(fixture: &Fixture, notes: &[Value], text: &str) -> BTreeSet<String> {
    let request = request(&[json!({"search": format!("sort:recent {text}")})]);
    let stored = BTreeSet::from_iter(fixture.run(&request));
    let live = ids_of(notes.iter().filter(|note| is_live_match(&request, note)));
    assert_eq!(stored, live, "{text:?}");
    stored
}

/// Random words from many scripts, some concatenated or joined by punctuation.
fn random_words(rng: &mut TestRng) -> Vec<String> {
    let cases = PASTED_TEXT_CASES.iter().chain(&HALF_SPACE_CASES).chain(&ARTICLE_CASES);
    let known = WORDS.into_iter().chain(cases.map(|(text, ..)| *text));
    let known: Vec<_> = known.flat_map(|line| line.split(' ')).collect();
    let word = |rng: &mut TestRng| {
        let mut word = known.choose(rng).unwrap().to_string();
        while rng.random_bool(0.3) {
            word += ["", "", ".", "/", ":", "_", "-", "'", "s"].choose(rng).unwrap();
            word += known.choose(rng).unwrap();
        }
        if rng.random_bool(0.2) {
            let last = *['\u{fff}', '\u{33ff}', '\u{1ffff}'].choose(rng).unwrap();
            // Without spaces and quotes, which would change the syntax.
            let characters = (0..3).map(|_| rng.random_range('\u{a1}'..=last));
            word.extend(characters.filter(|one| !one.is_whitespace() && !"“”„＂".contains(*one)));
        }
        word
    };
    (0..rng.random_range(1..25)).map(|_| word(rng)).collect()
}

#[test]
fn any_run_of_words_copied_from_a_note_finds_it() {
    for_seeds_including(&[2_819_380_548], 2, |rng| {
        let mut factory = Factory::unsigned(1);
        let texts: Vec<_> = (0..60).map(|_| random_words(rng)).collect();
        let notes: Vec<_> =
            texts.iter().map(|text| factory.note(0, TIME, &text.join(" "))).collect();
        Fixture::with(&notes).before_and_after_indexing(|fixture| {
            for (note, words) in notes.iter().zip(&texts) {
                let first = rng.random_range(0..words.len());
                let run = words[first..=rng.random_range(first..words.len())].join(" ");
                for query in [format!("\"{run}\""), run] {
                    let found = find_stored_and_live(fixture, &notes, &query);
                    assert!(found.contains(&id_of(note)), "{query:?} in {words:?}");
                    let exact = ExactSearch::parse(&query).unwrap();
                    assert!(exact.matches(parse(note).view()), "exactly {query:?} in {words:?}");
                }
            }
        });
    });
}

#[test]
fn stored_and_live_searches_agree_on_plurals_and_word_parts() {
    for_seeds(2, |rng| {
        let words = [
            "relay",
            "relays",
            "MyRelay",
            "city",
            "cities",
            "BigCities",
            "a/b",
            "x",
            "🔥",
            "آب\u{200c}میوه",
            "آب",
            "میوه",
            "الآب",
        ];
        let mut text = |length_max| {
            let length = rng.random_range(1..=length_max);
            Vec::from_iter((0..length).map(|_| *words.choose(rng).unwrap())).join(" ")
        };
        let mut factory = Factory::unsigned(1);
        let notes: Vec<_> = (0..200).map(|at| factory.note(0, TIME - at, &text(4))).collect();
        let queries: Vec<_> = (0..30).map(|_| text(4)).collect();
        let mut results = Vec::new();
        Fixture::with(&notes).before_and_after_indexing(|fixture| {
            queries.iter().for_each(|query| _ = find_stored_and_live(fixture, &notes, query));
            // Compare order for single words only, since multi-word weights depend on the index.
            results.push(words.map(|word| fixture.find(word)));
        });
        assert_eq!(results[0], results[1]);
    });
}

#[test]
fn exact_search_finds_only_what_is_typed() {
    let long_word = "a".repeat(30);
    let many_words: String = (0..90).map(|at| format!("w{at} ")).collect();
    let mut factory = Factory::unsigned(1);
    for (query, text, other) in [
        ("relay", "A RELAY.", "relays NostrRelay"),
        ("t.me", "https://t.me/x", "don't, me"),
        ("c++", "C++", "c"),
        ("#win", "#Win", "win"),
        ("don't", "don’t", "don t"),
        ("\"a b\" -c", "a\nb", "a b c"),
        ("nostr:npub1abc", "hi nostr:npub1abc", "hi nostr:npub1abd"),
        (&long_word, &long_word, &format!("{long_word}b")),
        (&many_words, &many_words, &many_words.replace("w89", "")),
        ("end", &format!("{} end", "ｘ ".repeat(60_000)), "x"),
    ] {
        let search = ExactSearch::parse(query).unwrap();
        let mut matches = |text| search.matches(parse(&factory.note(0, TIME, text)).view());
        assert!(matches(text) && !matches(other), "{query}");
    }
}
