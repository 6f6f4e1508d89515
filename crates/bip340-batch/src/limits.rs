//! Size limits and cost thresholds for batch verification.

/// Smaller batches are verified individually, since the fixed cost (130 doublings and a few
/// inversions) would cancel the saving. A single verification takes 34 us. In a batch of six, each
/// signature takes 31 us in portable code and 27 us with AVX2.
pub(crate) const BATCH_LEN_MIN: usize = 6;

/// Larger inputs are split into several batches. Time per signature falls by a sixth from 1,024 to
/// 4,096 signatures and little beyond that, while memory keeps growing.
pub(crate) const BATCH_LEN_MAX: usize = 4096;

/// Maximum number of pooled buffer sets; each concurrent caller needs one. A set takes at most 8
/// MB: for 4,096 signatures, 2.6 MB of terms, 2.3 MB of bucketed points, 1.2 MB of additions and
/// their sums, and 400 bytes for each signature and its key.
pub(crate) const IDLE_BATCHES_MAX: usize = 16;

/// Bisection stops at ranges of this length, where single verification is just as fast.
pub(crate) const BISECTION_LEN_MIN: usize = 4;

/// Fixed cost of a bisection step (60 to 80 us), in units of one batched signature (4 us).
pub(crate) const BISECTION_STEP_COST: usize = 16;

/// Work budget for bisection, as a multiple of the batch size. Finding one invalid signature costs
/// 1 plus fixed costs, and two cost at most 2. Beyond that, single verification is faster. An
/// entirely invalid batch thus costs 1.25 times as much as single verification with SIMD, and twice
/// as much in portable code.
pub(crate) const BISECTION_COST_MAX: usize = 2;
