//! A small web application for routed tasks.
//!
//! ```ignore
//! m.install_webapp();
//! m.skep(&format!("service create -q --name shop --route shop.test:80 {}", WebApp::process())).ok();
//! let container = WebApp::container(&Image::webapp()?.push(&lan, "webapp:latest"));
//! ```
//!
//! It speaks HTTP/1.1 on `$PORT` or 80, and keeps connections. After SIGTERM it ends as soon as it has no request. The last segment of
//! the path selects the answer, for any method:
//!
//! | Path | Answer |
//! |---|---|
//! | `echo` | The request line and the headers |
//! | `upload` | The number of bytes in the request's body |
//! | `stream?N` | The lines `1` to `N`, ten in a second |
//! | `slow?MS`, `status?CODE` | As any other path, but late or with that status |
//! | `health` | As any other path, but 503 once `sicken` has been requested |
//! | Any other | `$VERSION` or 1, a space, and the task's id |
//!
//! A WebSocket on any path gets its frames back.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use super::{Host, quote};

pub struct WebApp;

impl WebApp {
    /// The end of a `service create` for processes on hosts that have had [`Host::install_webapp`], with a health check.
    pub fn process() -> String {
        format!("{} host {ON_HOSTS}", flags(ON_HOSTS))
    }

    /// The same for containers of [`Image::webapp`](super::Image::webapp).
    pub fn container(image: &str) -> String {
        format!("{} {image}", flags("webapp"))
    }

    /// The program, which is compiled once for each version of its source.
    pub(super) fn program() -> &'static Path {
        static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| {
            let mut source = DefaultHasher::new();
            include_str!("server.rs").hash(&mut source);
            let dir = Path::new(env!("CARGO_TARGET_TMPDIR"));
            let program = dir.join(format!("webapp-{:x}", source.finish()));
            if !program.exists() {
                // Tests in other processes may compile it at the same time.
                let scratch = tempfile::tempdir_in(dir).unwrap();
                let mut rustc = Command::new(Path::new(env!("CARGO")).with_file_name("rustc"));
                rustc.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/frame/webapp/server.rs"));
                rustc.args(["--edition=2024", "-Cstrip=symbols", "--out-dir"]).arg(scratch.path());
                assert!(rustc.status().unwrap().success(), "{rustc:?}");
                std::fs::rename(scratch.path().join("server"), &program).unwrap();
            }
            program
        });
        &PROGRAM
    }
}

impl Host {
    /// Puts the program of [`WebApp`] where every user can run it. A reboot deletes it.
    #[track_caller]
    pub fn install_webapp(&self) {
        self.sh(&format!("install {} {ON_HOSTS}", quote(WebApp::program().to_str().unwrap()))).ok();
    }
}

fn flags(program: &str) -> String {
    let times = "--health-interval 2s --health-start-period 1m --health-start-interval 100ms";
    format!("-e 'TASK={{{{.Task.ID}}}}' --health-cmd '{program} check' {times}")
}

const ON_HOSTS: &str = "/run/webapp";
