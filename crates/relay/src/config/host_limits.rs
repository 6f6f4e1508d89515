//! Scales the default memory limits to the host, and warns about limits beyond its memory or disk.

use zeolite_store::Store;

use super::{Config, Resolved, usable_memory};

const MIB: usize = 1 << 20;

/// Assume at least this much memory, so that every scaled limit stays within its valid range.
const MEMORY_BYTES_MIN: usize = 128 * MIB;

/// Free pages and merges add overhead of up to 1/N of the size of the stored events.
const STORE_OVERHEAD_DIVISOR: usize = 4;

struct MemoryLimit {
    key: &'static str,
    /// The setting's default is capped at `memory / divisor`.
    divisor: usize,
    field: fn(&mut Config) -> &mut usize,
}

/// These total 45 % of memory. The rest is for queues, the search index, sockets and page cache.
const MEMORY_LIMITS: [MemoryLimit; 5] = [
    MemoryLimit {
        key: "server.client_memory_bytes_max",
        divisor: 4,
        field: |config| &mut config.server.client_memory_bytes_max,
    },
    MemoryLimit {
        key: "negentropy.memory_bytes_max",
        divisor: 16,
        field: |config| &mut config.negentropy.memory_bytes_max,
    },
    MemoryLimit {
        key: "store.head_bytes_max",
        divisor: 16,
        field: |config| &mut config.store.head_bytes_max,
    },
    MemoryLimit {
        key: "upstreams.memory_bytes_max",
        divisor: 16,
        field: |config| &mut config.upstreams.memory_bytes_max,
    },
    MemoryLimit {
        key: "live.ephemeral_bytes_max",
        divisor: 64,
        field: |config| &mut config.live.ephemeral_bytes_max,
    },
];

impl Resolved {
    /// Lowers the memory limits that the operator has not set.
    pub(super) fn scale_memory_limits(&mut self, memory_bytes: usize) {
        for MemoryLimit { key, divisor, field } in MEMORY_LIMITS {
            let share_mib = memory_bytes.max(MEMORY_BYTES_MIN) / divisor / MIB;
            if !self.is_given(key) && share_mib * MIB < *field(&mut self.config) {
                *field(&mut self.config) = share_mib * MIB;
                self.values.insert(key.to_owned(), format!("{share_mib} MiB").into());
            }
        }
    }
}

/// Warns if the memory would be used up before the memory limits are reached.
pub(crate) fn check_memory(config: &Config) -> Option<String> {
    usable_memory::bytes().and_then(|bytes| memory_warning(config, bytes))
}

/// Warns if the disk would be full before the size limit is reached.
pub(crate) fn disk_warning(config: &Config, store: &Store) -> Option<String> {
    let limit = config.store.events_bytes_max?;
    let capacity_bytes = store.capacity_bytes();
    let bound =
        if capacity_bytes < config.store.map_bytes { "the disk" } else { "store.map_bytes" };
    (limit.saturating_add(limit / STORE_OVERHEAD_DIVISOR) > capacity_bytes).then(|| {
        let mut warning = format!(
            "store.events_bytes_max is {} MiB, and {bound} has room for a store of {} MiB: the relay \
             will reject events before it reaches the limit",
            limit / MIB,
            capacity_bytes / MIB,
        );
        // The file never shrinks, so a limit below its size would evict events and free nothing.
        let fitting_mib = capacity_bytes / 2 / MIB;
        if store.file_bytes() < fitting_mib * MIB {
            warning += &format!(". A limit of about \"{fitting_mib} MiB\" would fit");
        }
        warning
    })
}

/// Warns if the limits exceed `memory_bytes`. Limits for optional features are not counted.
fn memory_warning(config: &Config, memory_bytes: usize) -> Option<String> {
    let Config { server, negentropy, store, .. } = config;
    let limits =
        [server.client_memory_bytes_max, negentropy.memory_bytes_max, store.head_bytes_max];
    let total_mib: usize = limits.iter().map(|bytes| bytes / MIB).sum();
    let memory_mib = memory_bytes / MIB;
    (total_mib > memory_mib).then(|| {
        format!(
            "server.client_memory_bytes_max, negentropy.memory_bytes_max and store.head_bytes_max add \
             up to {total_mib} MiB, and this process may use {memory_mib} MiB: the system may kill it \
             under load. Lower them, or remove them from the configuration file"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::resolve::resolve;

    fn resolve_with_memory(file: &str, memory_mib: usize) -> Resolved {
        let mut resolved = resolve(Some(("a.toml".into(), file.into())), Vec::new()).unwrap();
        resolved.scale_memory_limits(memory_mib * MIB);
        resolved
    }

    #[test]
    fn default_limits_take_less_than_half_of_the_memory_and_are_printed() {
        for memory_mib in [128, 500, 1_024, 3_000] {
            let mut resolved = resolve_with_memory("", memory_mib);
            let limits = MEMORY_LIMITS.map(|limit| *(limit.field)(&mut resolved.config));
            assert!(limits.iter().sum::<usize>() < memory_mib * MIB / 2, "{limits:?}");
            assert_eq!(resolve_with_memory(&resolved.to_toml(), 65_536).config, resolved.config);
            assert_eq!(memory_warning(&resolved.config, memory_mib * MIB), None);
        }
    }

    #[test]
    fn large_machine_keeps_the_defaults() {
        assert_eq!(resolve_with_memory("", 4_096).config, Config::default());
    }

    #[test]
    fn explicit_limit_above_available_memory_is_kept_with_a_warning() {
        let config = resolve_with_memory("server.client_memory_bytes_max = '1 GiB'", 512).config;
        assert_eq!(config.server.client_memory_bytes_max, 1 << 30);
        assert!(memory_warning(&config, 512 * MIB).unwrap().contains("1088 MiB"));
    }
}
