//! What an application gets when it depends on this workspace's crates.

use std::process::Command;

/// The standard output of Cargo, which neither uses the network nor changes the lock file.
fn cargo(args: &[&str]) -> String {
    let output = Command::new(env!("CARGO")).args(args).arg("--frozen").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn http_and_tls_are_built_only_with_the_feature_sync() {
    let tree = ["tree", "--package=zeolite-db", "--edges=normal,build", "--prefix=none"];
    let with_sync = cargo(&tree);
    let without_sync = cargo(&[&tree[..], &["--no-default-features"]].concat());
    for name in ["hyper", "rustls", "tokio-rustls", "fastwebsockets", "zeolite-mirror"] {
        let is_in = |tree: &str| tree.lines().any(|line| line.split(' ').next() == Some(name));
        assert!(is_in(&with_sync), "the default features lack {name}");
        assert!(!is_in(&without_sync), "{name} is built without `sync`");
    }
}
