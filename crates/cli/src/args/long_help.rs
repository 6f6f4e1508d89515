//! Long help text for `zeolite-relay`. Sections printed after the flags are wrapped by hand.

pub(super) const EXAMPLES: &str = "\
Examples:
  zeolite-relay                                         serve on ws://127.0.0.1:7447
  zeolite-relay init                                    set up a public, private or personal relay
  zeolite-relay invite --expires 2d                     print an invite link for one person
  zeolite-relay --listen 0.0.0.0:7447 --db /srv/relay   use another listen address and store
  zeolite-relay --temporary --seed events.jsonl         run a throwaway relay for a test
  zeolite-relay status                                  check on the running relay
  zeolite-relay import events.jsonl.zst more.jsonl      add events to the store
  zeolite-relay import --to ws://127.0.0.1:7447 -       publish standard input to a relay
  zeolite-relay export --out backup.jsonl.zst           export every event for a later import
  zeolite-relay scan '{\"kinds\":[0]}' --count            count profiles
  zeolite-relay delete '{\"authors\":[\"...\"]}' --dry-run  preview a deletion
  zeolite-relay delete '{\"search\":\"spam.example\"}'      delete events containing this exact text
  zeolite-relay retention --dry-run                     preview what retention would remove
  zeolite-relay admin banpubkey npub1... spam           ban an author on the running relay
  zeolite-relay reload --config zeolite.toml            apply configuration changes
  zeolite-relay config --example                        list and explain every setting

Flags override environment variables (ZEOLITE_DB, ZEOLITE_LIMITS_FILTERS_MAX, ...), which
override the file named by --config or ZEOLITE_CONFIG, which overrides the defaults. To see
every setting and where its value came from, run `zeolite-relay config`.

All commands except compact, repair, restore and retention work while the relay is running;
import, delete and admin then go through the relay. A command that talks to the relay waits up
to 60 seconds if the relay is still starting.

For admin, backup, check, export, invite, members, scan, stats, status and delete --dry-run, an
error in the configuration file is only a warning, as long as it is clear which store to use.

Exit codes:
  0  success
  1  failure; the reason is on standard error
  2  usage or configuration error; nothing was done
  3  finished, but found a problem: `check` found corruption, `export` or `scan` skipped corrupt
     events, `import` rejected lines, `backup` or `compact` made an incomplete or corrupt copy,
     `repair` lost data, `restore` has a warning, imported events do not fit, or `status` found no
     healthy relay. Also: a corrupt store kept the relay from starting
  130  interrupted; everything that was acknowledged is stored";

pub(super) const TEMPORARY_HELP: &str = "\
Run a throwaway relay for tests on a free port, and print its URL

The URL is the only line on standard output, and appears once the relay is ready. If the relay \
cannot start, standard output stays empty and the reason is on standard error.

The relay stops on SIGTERM, SIGINT or SIGHUP, or when its parent process exits. Its store is in \
TMPDIR and is removed on exit, or after SIGKILL by the next temporary relay.

--config, --set and --listen still apply. ZEOLITE_* variables are ignored, as are db and listen in \
the configuration file.";

pub(super) const SEED_HELP: &str = "\
With --temporary, load events from this file first (repeatable)

Accepts every format that import does, and - for standard input. Events may have any date, but must \
be signed. If any event is rejected, the relay does not start.";

pub(super) const RELOAD_HELP: &str = "\
The relay rereads the file it was started with. Either all changes apply or, if one is invalid,
none do. Only listen and db need a restart. Clients stay connected. The write policy plugin and
any mirrors whose settings changed are restarted.

Run this as the relay's user or as root, and pass --config or --db so that it finds the relay's
store. It fails if --config names a file other than the one the relay was started with.

Example:
  zeolite-relay reload --config /etc/zeolite/relay.toml";

pub(super) const UPGRADE_HELP: &str = "\
First install the new binary over the old one. The relay then runs its original command line
again and hands its connections to the new process, with their authentication and subscriptions.

If the new binary fails to start, the old one keeps running and the exit code is 1. The same
happens if the new version would have to migrate the store. In that case, take a backup and
restart the relay instead.

Run this as the relay's user or as root, and pass --config or --db so that it finds the relay's
store. It fails if --config names a file other than the one the relay was started with.

Example:
  zeolite-relay upgrade --config /etc/zeolite/relay.toml";

pub(super) const IMPORT_HELP: &str = "\
Import finds events in any JSON: one per line, pretty-printed, nested in arrays, relay messages,
objects or strings, in a column of a CSV file or database dump, or mixed into a log. UTF-16,
gzip, zstd, xz, bzip2, lz4, zip and tar are detected from the content, even when nested.

Events go through the same checks as over WebSocket: limits, signatures, replacement, deletion
and expiration. --policy also applies the rules on who may write what. Rejected lines are
counted by reason and do not stop the import. The command fails if an input is truncated, or is
not empty but has no readable event.

The summary lists each file in an archive with its event count, or the reason it was skipped.
Unless you pass --private, import skips files that their source kept private: private.jsonl,
chat.jsonl and blossom.jsonl from a haven backup, whether archived or unpacked.

The exit code is 3 if the import makes the store start evicting, or if the size limit or a
retention rule will not keep its events. The warning names a limit that would fit.

An event counts as stored only once it is on disk. It is safe to import a file twice, because
duplicates are skipped. To resume an interrupted import, run the same command again.";

pub(super) const EXPORT_HELP: &str = "\
By default, events are written in the order they arrived. Importing the file into an empty store
reproduces the same state, because deletions and vanish requests are events too. Expired events
are skipped.

--cursor FILE exports what has arrived since the last run with that file, whatever its date, and
creates the file if necessary. The position advances only once the output is written, so after a
kill or a closed pipe, events may repeat, but none is missed. --follow keeps running.

--archived exports the replaced and deleted events that the relay keeps when store.archive =
true, grouped by author, oldest first.

--salvage reads a corrupt store without using its indexes, and exports every event with a valid
checksum and id. If the event log itself is corrupt, deleted events that were not yet
overwritten may reappear, others may be missing, and the exit code is 3. To build a new store
instead, use `zeolite-relay repair`, which also keeps members, bans and the relay's key.";

pub(super) const BACKUP_HELP: &str = "\
--keep is for scheduled backups. It writes OUT/backup-DATE, and removes an older copy only if it
made it from this store's own history, and N others are at least as new by both their date and
their log. Rename a copy to keep it for good. `status` reports a scheduled backup that has failed,
is overdue or is short of space.

If the new copy does not fit, the oldest are removed first, but never the last good one. On the
store's own disk, it also keeps fewer than N copies, and says so, if that lets the store grow to
its size limit.

Example:
  zeolite-relay backup /var/backups/zeolite --keep 7";

pub(super) const RESTORE_HELP: &str = "\
Stop the relay first. The backup is verified, and never modified. The result has the backup's
events and every readable event of the current store, except those that their authors have
deleted, or that are banned. Events that you removed with `delete` come back.

If the backup is of this store, today's members and bans apply. If it is of another store, the
members and bans of both apply, and the relay gets the backup's key. The stricter access
restrictions always apply. A backup that may be of another relay needs --merge-other-relay.

Given a directory of backups, it takes the copy that is the newest by both its date and its log.
If there is no such copy, or there are copies of several relays, it lists them and changes nothing.

The old store is kept in a subdirectory, so the disk needs space for both. If the command is
killed, you have either the old store or the new one; run it again to finish.

The exit code is 3 if the store was restored, but a warning needs your attention before you start
the relay. To upload someone's events to their relays instead, see `zeolite-mirror --restore`.

Examples:
  zeolite-relay restore /var/backups/zeolite --dry-run
  zeolite-relay restore /var/backups/zeolite";

pub(super) const REPAIR_HELP: &str = "\
Stop the relay first. The corrupt store is never modified. The new store receives every event
with a valid checksum and id, regardless of the current rules and limits, plus the archive and the
tombstones. It also receives the files that backup copies: invited members, bans, roles and the
relay's key. Afterwards, mirrors reread their upstreams and the relay rebuilds its search index.
If you have a backup, use `restore` instead, which also fills the gaps.

The summary shows what was recovered and what was lost. The exit code is 0 if nothing was lost
and 3 otherwise. Either way, the new store is valid. It needs as much disk space as the original.

Example:
  zeolite-relay repair --in-place";

pub(super) const RETENTION_HELP: &str = "\
Each [[retention]] table in the configuration file is a rule for how long to keep events. The
first rule that matches an event applies:

  [[retention]]                 # keep these authors' events, whatever later rules say
  authors = [\"3bf0...fa4\"]

  [[retention]]                 # keep reactions and zaps for a week
  kinds = [7, \"9734-9735\"]
  age_s_max = \"1w\"

  [[retention]]                 # keep everything else for a year
  age_s_max = \"1y\"

When the store exceeds store.events_bytes_max, events are evicted until it fits: non-members'
events first, then the oldest. Non-members' events go first only while they take up more than a
tenth of the limit. Deletion and vanish requests are always kept. Profiles and lists are evicted
only if a rule names their kind.

A running relay applies these rules every store.retention_s seconds, so this command is for when
the relay is stopped. --dry-run also works while it is running.

Example:
  zeolite-relay retention --dry-run --config zeolite.toml";
