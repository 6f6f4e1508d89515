//! "Did you mean" hints for unknown configuration keys.

use zeolite_settings::Setting;

/// Prefixes of settings that delete data. We never suggest them, so a wrong hint loses nothing.
const DESTRUCTIVE_PREFIXES: [&str; 4] =
    ["store.events_bytes_max", "store.archive_age_s_max", "retention.", "cluster.stream_bytes_max"];

/// The minimum similarity to a real setting for an unknown key to count as a typo.
const SIMILARITY_MIN: f64 = 0.8;

/// Suggests the most similarly named setting in any table. If that setting deletes data, points to
/// the full list instead, because the second-best match would mislead.
pub(super) fn hint(name: &str, settings: &[Setting<'_>]) -> String {
    let is_in_table = name.contains('.');
    let name = name.rsplit('.').next().unwrap_or(name);
    let ranked = settings.iter().map(|setting| (similarity(name, setting.name), &setting.key));
    // `rev` makes the first match win ties, such as `listen` over `metrics.listen`.
    match ranked.rev().max_by(|(one, _), (other, _)| one.total_cmp(other)) {
        Some((SIMILARITY_MIN.., meant)) if is_in_table && !meant.contains('.') => {
            format!("; did you mean {meant}? In a file, it must come before the first table")
        }
        Some((SIMILARITY_MIN.., meant)) if !removes_data(meant) => {
            format!("; did you mean {meant}?")
        }
        _ => "; `zeolite-relay config --example` explains every setting".to_owned(),
    }
}

/// Jaro similarity, from 0 to 1. Reordered or recased words (strfry's `pluginDown`) score 0.99.
fn similarity(name: &str, setting: &str) -> f64 {
    let letters = name.to_lowercase().replace(['_', '-'], "");
    let words = || setting.split('_');
    let has_same_words = words().all(|word| letters.contains(word))
        && words().map(str::len).sum::<usize>() == letters.len();
    if has_same_words && name != setting { 0.99 } else { strsim::jaro(name, setting) }
}

fn removes_data(key: &str) -> bool {
    DESTRUCTIVE_PREFIXES.iter().any(|beginning| key.starts_with(beginning))
}
