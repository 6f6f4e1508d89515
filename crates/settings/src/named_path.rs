//! Access to the paths that settings name.
//!
//! A relay that root has started acts as the store's owner, who may be unable to read such a path. It
//! then installs a hook, through which the crates below it get root's access back.

use std::path::Path;
use std::sync::OnceLock;

/// Calls its second argument once, with the credentials that suit the path.
pub type Hook = fn(&Path, &mut dyn FnMut());

static HOOK: OnceLock<Hook> = OnceLock::new();

pub fn set_hook(hook: Hook) {
    HOOK.get_or_init(|| hook);
}

/// Runs `access`, which uses `path`, through the hook if there is one.
pub fn at_named_path<T>(path: &Path, access: impl FnOnce() -> T) -> T {
    let Some(hook) = HOOK.get() else { return access() };
    let mut access = Some(access);
    let mut result = None;
    hook(path, &mut || result = access.take().map(|access| access()));
    result.expect("the hook calls it once")
}
