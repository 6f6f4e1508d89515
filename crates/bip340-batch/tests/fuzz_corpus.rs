//! The fuzz target's corpus, replayed without the fuzzer.

mod adversary;
mod backends;
#[path = "../fuzz/input.rs"]
mod input;

use std::fs;
use std::path::Path;

#[test]
fn fuzz_corpus_results_match_k256() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus/batch");
    let backends = backends::available();
    let mut files = 0;
    for entry in fs::read_dir(corpus).expect("the corpus is there") {
        let path = entry.expect("a readable folder").path();
        let data = fs::read(&path).expect("a readable file");
        assert!(!input::read_batch(&data).is_empty(), "{}", path.display());
        backends.iter().for_each(|backend| input::check(&data, *backend));
        files += 1;
    }
    assert!(files >= 8, "{files} files");
}

/// Pins the input format, so that the corpus keeps decoding to the intended batches.
#[test]
fn fuzz_input_decodes_as_documented() {
    let clean: Vec<u8> = (0..20).flat_map(|index| [index, 0]).collect();
    let items = input::read_batch(&clean);
    assert_eq!(items.len(), 20);
    assert!(items.iter().all(adversary::expected));
    let [one, two] = [input::read_batch(&[1, 0])[0], input::read_batch(&[2, 0])[0]];
    assert_eq!(input::read_batch(&[1, 1, 64, 0x80])[0].2[0], one.2[0] ^ 0x80);
    assert_eq!(input::read_batch(&[1, 2, 0, 2])[0], (two.0, one.1, one.2));
    let replaced: Vec<u8> = [1, 3, 3].into_iter().chain([9; 32]).collect();
    assert_eq!(input::read_batch(&replaced)[0].2[32..], [9; 32]);
    assert!(!adversary::expected(&input::read_batch(&[1, 5, 0])[0]));
    // A truncated item is dropped.
    assert!(input::read_batch(&[1, 3, 3, 9]).is_empty());
}

#[test]
fn every_single_signature_case_agrees_with_k256() {
    let verifier = bip340_batch::Verifier::new(16);
    let mut valid = 0;
    for signer in 0..64 {
        for factors in 0..input::FACTORS.len() as u8 {
            // The lengths cross SHA-256's block boundaries.
            let data = [vec![signer, factors], vec![factors; 3 * usize::from(signer)]].concat();
            let single = input::read_single(&data).unwrap();
            let (key, message, signature) = (&single.key, single.message, &single.signature);
            assert_eq!(adversary::k256_accepts(key, message, signature), single.is_valid);
            assert_eq!(verifier.verify(key, message, signature), single.is_valid, "{data:?}");
            valid += usize::from(single.is_valid);
        }
    }
    assert_eq!(valid, 64);
}
