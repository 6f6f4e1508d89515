//! Reports the limits on writers that hurt users, and proxies that defeat them or lock clients out.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::AppState;
use crate::ingest::{DailyQuota, StoreBudget};
use crate::limits::SIZE_LIMIT_OVERSHOOT_DIVISOR;
use crate::metrics::problems::Condition;
use crate::upkeep::retention::size_limit::{SizeUsage, limit_setting};

/// How long a store that started far over its size limit is reported.
const EXCESS_REPORT_TIME: Duration = Duration::from_secs(600);

/// Call this before retention starts, and then spawn the result.
pub(super) fn run(
    app: Arc<AppState>,
    daily_quota: Option<Arc<DailyQuota>>,
) -> impl Future<Output = ()> {
    // Further over its limit than a running relay lets it get, as it is after the limit was lowered.
    let excess = SizeUsage::current(&app.store, &app.policy, &app.metrics)
        .filter(|it| it.used_bytes > it.bytes_max + it.bytes_max / SIZE_LIMIT_OVERSHOOT_DIVISOR)
        .and_then(|usage| usage.excess_warning());
    report(app, daily_quota, excess)
}

async fn report(app: Arc<AppState>, daily_quota: Option<Arc<DailyQuota>>, excess: Option<String>) {
    let start = Instant::now();
    loop {
        let now = Instant::now();
        let by_quota = daily_quota.as_ref().and_then(|quota| quota.rejections(now));
        let rejections = by_quota.into_iter().chain(app.clients.rejections(now));
        let (problems, lockouts) = (&app.metrics.problems, &app.lockouts);
        problems.set(Condition::QuotaRejectsUsers, rejections);
        let budget = daily_quota.as_ref().and_then(|quota| quota.budget.as_ref());
        let shortfall = budget.and_then(StoreBudget::shortfall);
        let describe = |(text, bytes)| format!("{text}; {} would fit them", limit_setting(bytes));
        problems.set(Condition::WriteBudgetSpent, shortfall.map(describe));
        let excess = excess.clone().filter(|_| now - start < EXCESS_REPORT_TIME);
        problems.set(Condition::SizeLimitTooLow, excess.into_iter().chain(app.load_warnings()));
        let hiding = app.clients.hidden.tick(now).into_iter();
        problems
            .set(Condition::ProxyHidesClients, hiding.chain(lockouts.untrusted_proxy.tick(now)));
        let broken = lockouts.broken_handshakes.tick(now).into_iter();
        problems.set(Condition::ProxyDropsUpgrade, broken.chain(lockouts.upgrade.tick(now)));
        problems.set(Condition::PathNotListed, lockouts.unlisted_paths.tick(now));
        problems.set(Condition::AuthenticationFails, lockouts.auth.tick(now));
        problems.set(Condition::PublicUrlMissing, lockouts.missing_url.tick(now));
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
