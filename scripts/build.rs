//! Cargo's build script. It sets `cfg(node)` if this build can run a node. Each crate has a link to it, because a package
//! cannot use a file outside its directory.
//!
//! A node needs Linux. A build for another system is only the client. `SKEP_CLIENT_ONLY=1` makes that build on Linux too,
//! so that the tests can run the code of a Mac.

use std::env;

fn main() {
    println!("cargo::rustc-check-cfg=cfg(node)");
    // Without a `rerun-if` line, Cargo would rebuild the crate after a change to any file of the package.
    println!("cargo::rerun-if-env-changed=SKEP_CLIENT_ONLY");

    let is_for_linux = env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system == "linux");
    let is_client_only = env::var("SKEP_CLIENT_ONLY").is_ok_and(|value| value == "1");
    if is_for_linux && !is_client_only {
        println!("cargo::rustc-cfg=node");
    }
}
