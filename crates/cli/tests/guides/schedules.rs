//! Runs the scheduled jobs in the environment that systemd or cron gives them.

use std::fs;

use zeolite_testkit::{CommandOutput, skips_without};

use super::runner::{Guide, INSTALL_GUIDE, RELAY, section};

const UNITS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/deploy/systemd");

/// Runs the job in a file of `/etc/cron.d` as Debian's cron would. The guide's commands are in
/// `/usr/local/bin`, as after a tarball install.
fn run_as_cron(guide: &Guide, name: &str) -> CommandOutput {
    let file = fs::read_to_string(guide.dir.path("etc/cron.d").join(name)).expect("a cron file");
    let path = file.lines().find_map(|line| line.strip_prefix("PATH=")).unwrap_or("/usr/bin:/bin");
    let local =
        format!("{}:{}", guide.dir.path("bin").display(), RELAY.trim_end_matches("zeolite-relay"));
    let (_, job) = file.split_once(" root ").expect("a job");
    assert!(!job.contains('%'), "cron would end the command there");
    let mut shell = guide.dir.command_of("/bin/sh", "-c");
    shell.arg(job).current_dir("/").env_clear().env("ROOT", guide.dir.path(""));
    CommandOutput::of(shell.env("PATH", path.replace("/usr/local/bin", &local)))
}

#[test]
fn cron_check_prints_only_problems() {
    if skips_without("jq") {
        return;
    }
    let mut guide =
        Guide::new(include_str!("../../../../docs/monitoring.md"), &[]).after_installation();
    guide.run_until("Check the health");
    let ran = run_as_cron(&guide, "zeolite-status");
    assert_eq!((ran.code, &*ran.stdout, &*ran.stderr), (0, "", ""));
    guide.run("systemctl stop zeolite-relay", &[]);
    guide.run("! zeolitectl backup etc/zeolite/relay.toml --keep 1", &[]);
    let ran = run_as_cron(&guide, "zeolite-status");
    assert!(ran.stdout.contains("the last backup to"), "{ran:?}");
}

#[test]
fn compose_job_finds_docker_and_its_file() {
    let page = section(INSTALL_GUIDE, "Docker or Podman");
    let (_, page) = page.split_once("### Manage the container").expect("it has the section");
    let mut guide = Guide::new(page, &[]);
    guide.dir.write("compose.yaml", "");
    guide.mock_command("bin/docker", r#"test -f compose.yaml && echo "$@""#);
    guide.run_remaining();
    let ran = run_as_cron(&guide, "zeolite-backup");
    assert_eq!(ran.stdout, "compose exec -T relay zeolite-relay backup /backups --keep 7\n");
}

#[test]
fn backup_service_creates_its_directory_and_a_copy() {
    let unit = fs::read_to_string(format!("{UNITS}/zeolite-backup.service")).unwrap();
    let commands = unit.lines().filter(|line| line.starts_with("ExecStart"));
    let commands =
        commands.map(|line| line.split_once('=').unwrap().1.trim_start_matches(['-', '+']));
    let page = format!("```sh\n{}\n#> verified\n```", Vec::from_iter(commands).join("\n"));
    let mut guide = Guide::new(&page, &[]).after_installation();
    guide.run_remaining();
    guide.run("zeolitectl restore var/backups/zeolite --db elsewhere", &["Restored"]);
}

#[test]
fn systemd_accepts_the_backup_units() {
    if skips_without("systemd-analyze") {
        return;
    }
    let mut guide = Guide::new("", &[]);
    guide.run(&format!("cp -r '{UNITS}' units"), &[]);
    // systemd looks for programs only in the system's directories.
    guide.run(&format!("sed -i 's|=zeolite-relay --|={RELAY} --|' units/*.service"), &[]);
    let line = "verify --man=no units/zeolite-backup.service units/zeolite-backup.timer";
    let ran = CommandOutput::of(&mut guide.dir.command_of("systemd-analyze", line));
    assert!(ran.code == 0 && !ran.stderr.contains("zeolite"), "{ran:?}");
}

/// systemd applies drop-ins in the order of their file names, whichever directory they are in.
#[test]
fn drop_ins_apply_from_general_to_specific_and_before_those_of_systemctl_edit() {
    let names = |dir: &str| {
        let entries = fs::read_dir(format!("{UNITS}/{dir}")).unwrap();
        Vec::from_iter(entries.map(|entry| entry.unwrap().file_name()))
    };
    let order = [names("zeolite-.service.d"), names("zeolite-backup.service.d")].concat();
    assert!(order.is_sorted() && order.iter().all(|name| name < "override.conf"), "{order:?}");
}
