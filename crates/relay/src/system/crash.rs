//! A signal handler that explains crashes. LMDB doesn't validate its pages, so corruption can crash
//! the process. Running out of memory can too, but doesn't implicate the store.

mod allocator;

use std::ffi::CString;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI32, AtomicUsize, Ordering};
use std::time::Duration;
use std::{ptr, thread};

use libc::{O_CLOEXEC, O_CREAT, O_WRONLY, SA_ONSTACK, SIG_DFL, SIGABRT, SIGBUS, SIGSEGV, c_int};
use tracing::Level;

pub use self::allocator::Allocator;
use super::log::with_priority;

const CORRUPTION_MESSAGE: &str = "\n\
    The process was ended while it worked on the store, most likely by a damaged page of data.mdb.\n\
    `zeolite-relay check` finds the damage, and `zeolite-relay repair --in-place` salvages \
    the rest.\n";

const OUT_OF_MEMORY_MESSAGE: &str = "\n\
    The process ran out of memory. The store needs no check. Give the process more memory, or lower\n\
    server.client_memory_bytes_max, store.head_bytes_max and negentropy.memory_bytes_max.\n";

/// The corruption and out-of-memory messages, preformatted because the handler cannot allocate.
static MESSAGES: OnceLock<[String; 2]> = OnceLock::new();

/// The exit code after a crash, or 0 to re-raise the signal instead.
static EXIT_CODE: AtomicI32 = AtomicI32::new(0);

/// The path of the marker file to create on a crash.
static CRASH_MARKER_PATH: OnceLock<CString> = OnceLock::new();

/// The thread that holds the [`ExitLock`], or 0.
static EXIT_LOCK_OWNER: AtomicUsize = AtomicUsize::new(0);

/// While a thread holds this, a crash in another thread does not end the process. This keeps output from
/// being cut off in mid-line. It polls, because a signal handler may not use a mutex.
pub struct ExitLock(());

impl ExitLock {
    #[must_use]
    #[allow(unsafe_code, reason = "the standard library's thread ids are not async-signal-safe")]
    pub fn acquire() -> Self {
        // SAFETY: `pthread_self` has no preconditions, and is async-signal-safe.
        let this_thread = unsafe { libc::pthread_self() } as usize;
        // The lock is re-entrant, because the crashing thread may already hold it.
        while EXIT_LOCK_OWNER
            .compare_exchange(0, this_thread, Ordering::Acquire, Ordering::Relaxed)
            .is_err_and(|owner| owner != this_thread)
        {
            thread::sleep(Duration::from_millis(1));
        }
        Self(())
    }
}

impl Drop for ExitLock {
    fn drop(&mut self) {
        EXIT_LOCK_OWNER.store(0, Ordering::Release);
    }
}

/// Installs a handler that explains a crash on standard error and exits with `exit_code`, or with 1
/// if the [`Allocator`] ran out of memory.
#[allow(unsafe_code, reason = "the standard library has no signal handlers")]
pub fn explain(exit_code: u8) {
    EXIT_CODE.store(exit_code.into(), Ordering::Relaxed);
    MESSAGES.get_or_init(|| {
        [CORRUPTION_MESSAGE, OUT_OF_MEMORY_MESSAGE]
            .map(|text| with_priority(Level::ERROR, text).into_owned())
    });
    let handler: extern "C" fn(c_int) = on_fatal_signal;
    // SAFETY: an all-zero `sigaction` is valid and blocks no signals. The handler's signature
    // matches these flags, and it only calls async-signal-safe functions.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handler as libc::sighandler_t;
        action.sa_flags = SA_ONSTACK;
        for signal in [SIGSEGV, SIGBUS, SIGABRT] {
            libc::sigaction(signal, &action, ptr::null_mut());
        }
    }
}

/// Makes the crash handler re-raise the signal instead of exiting, to produce a core dump.
pub(crate) fn leave_to_signal() {
    EXIT_CODE.store(0, Ordering::Relaxed);
}

/// Makes the [crash handler](explain) also create this file. Only the first call has an effect.
pub(crate) fn create_on_crash(marker: &Path) {
    if let Ok(path) = CString::new(marker.as_os_str().as_bytes()) {
        CRASH_MARKER_PATH.get_or_init(|| path);
    }
}

#[allow(unsafe_code, reason = "only system calls are allowed in a signal handler")]
extern "C" fn on_fatal_signal(signal: c_int) {
    let _lock = ExitLock::acquire();
    let is_out_of_memory = allocator::has_failed();
    let text = match MESSAGES.get() {
        Some([_, out_of_memory]) if is_out_of_memory => out_of_memory.as_str(),
        Some([damaged, _]) => damaged.as_str(),
        None => "",
    };
    // SAFETY: all calls are async-signal-safe, `OnceLock::get` does not block, and all texts are static.
    unsafe {
        if !is_out_of_memory && let Some(marker) = CRASH_MARKER_PATH.get() {
            libc::open(marker.as_ptr(), O_WRONLY | O_CREAT | O_CLOEXEC, 0o600);
        }
        libc::write(libc::STDERR_FILENO, text.as_ptr().cast(), text.len());
        match EXIT_CODE.load(Ordering::Relaxed) {
            // The signal is blocked until the handler returns, and then ends the process.
            0 => {
                libc::signal(signal, SIG_DFL);
                libc::raise(signal);
            }
            _ if is_out_of_memory => libc::_exit(libc::EXIT_FAILURE),
            code => libc::_exit(code),
        }
    }
}
