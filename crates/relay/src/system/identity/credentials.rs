//! Looks up users, and sets the credentials of the current thread.

use std::{fs, io};

use rustix::process::{getegid, geteuid, getgroups};

/// The group `nogroup`, which owns no files.
const NO_GROUP: u32 = 65_534;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Identity {
    Root,
    Owner,
    /// The store's owner, with root's capability to pass through any directory.
    OwnerWithSearch,
}

pub(super) struct User {
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) groups: Vec<u32>,
}

impl User {
    pub(super) fn current() -> Self {
        let groups = getgroups().unwrap_or_default().into_iter().map(|group| group.as_raw());
        Self { uid: geteuid().as_raw(), gid: getegid().as_raw(), groups: groups.collect() }
    }

    /// The owner of a file with this `uid` and `gid`. A user without an account, as is common in
    /// containers, gets the file's group, unless that is root's.
    pub(super) fn owning(uid: u32, gid: u32) -> Self {
        let Some((name, gid)) = account(uid) else {
            return Self { uid, gid: if gid == 0 { NO_GROUP } else { gid }, groups: Vec::new() };
        };
        let groups = fs::read_to_string("/etc/group").unwrap_or_default();
        let groups = groups.lines().filter_map(|line| {
            let [_, _, gid, members] = line.split(':').collect::<Vec<_>>()[..] else { return None };
            gid.parse().ok().filter(|_| members.split(',').any(|member| member == name))
        });
        Self { uid, gid, groups: groups.collect() }
    }
}

/// A user's name and primary group.
fn account(uid: u32) -> Option<(String, u32)> {
    fs::read_to_string("/etc/passwd").ok()?.lines().find_map(|line| {
        let [name, _, user, group, ..] = line.split(':').collect::<Vec<_>>()[..] else {
            return None;
        };
        (user.parse() == Ok(uid)).then_some((name.to_owned(), group.parse().ok()?))
    })
}

/// Looks up a user's name, falling back to the numeric uid.
pub(crate) fn user_name(uid: u32) -> String {
    account(uid).map_or_else(|| uid.to_string(), |(name, _)| name)
}

impl Identity {
    pub(super) fn current() -> Self {
        if geteuid().is_root() {
            return Self::Root;
        }
        #[cfg(target_os = "linux")]
        if rustix::thread::capabilities(None).is_ok_and(|sets| !sets.effective.is_empty()) {
            return Self::OwnerWithSearch;
        }
        Self::Owner
    }
}

/// Sets this thread's effective user and groups.
#[cfg(target_os = "linux")]
pub(super) fn assume(user: &User, identity: Identity) -> io::Result<()> {
    use rustix::thread::{self, CapabilitySet, Gid, Uid};

    // Only root may change groups. Becoming root restores the capabilities, and leaving clears them.
    thread::set_thread_res_uid(None, Uid::ROOT, None)?;
    let groups: Vec<_> = user.groups.iter().copied().map(Gid::from_raw).collect();
    thread::set_thread_groups(&groups)?;
    thread::set_thread_res_gid(None, Gid::from_raw(user.gid), None)?;
    thread::set_thread_res_uid(None, Uid::from_raw(user.uid), None)?;
    if identity == Identity::OwnerWithSearch {
        let mut sets = thread::capabilities(None)?;
        // By default, root in a container has only the broader of the two.
        let choices = [CapabilitySet::DAC_READ_SEARCH, CapabilitySet::DAC_OVERRIDE];
        let search = choices.into_iter().find(|&choice| sets.permitted.contains(choice));
        sets.effective = search.unwrap_or(CapabilitySet::empty());
        thread::set_capabilities(None, sets)?;
    }
    Ok(())
}

/// Other systems have no per-thread credentials.
#[cfg(not(target_os = "linux"))]
pub(super) fn assume(_: &User, _: Identity) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
