//! An S3 server, and the versions of restic that a host can have.
//!
//! ```ignore
//! let Some(bucket) = Bucket::start(&lan) else { return };
//! m.skep(&format!("backup enable {} {}", Bucket::ADDRESS, bucket.flags())).ok();
//! ```

use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;

use super::{Host, Lan, OUTSIDE, quote};
use crate::needs;

/// SeaweedFS on [`Lan::outside`], as the program `bucket`. The key and the credentials lie there too, so they outlive the nodes.
pub struct Bucket<'a> {
    outside: &'a Host,
}

/// A host has the oldest one that skep takes, which is Debian 12's, unless it is given another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restic {
    Oldest,
    Newest,
}

impl<'a> Bucket<'a> {
    pub const ADDRESS: &'static str = "s3:http://10.90.0.254:8333/bucket/shop";
    pub const SECRET: &'static str = "secret-of-the-bucket";

    /// `None` if the machine lacks a program.
    #[track_caller]
    pub fn start(lan: &'a Lan) -> Option<Self> {
        let weed = in_path("weed").next();
        if !(needs::tool("restic") && needs::tool("tc") && needs::unpackaged(weed.is_some(), "weed")) {
            return None;
        }
        let outside = &lan.outside;
        let weed = weed?;
        outside
            .write("s3.env", format!("export AWS_ACCESS_KEY_ID=skep\nexport AWS_SECRET_ACCESS_KEY={}\n", Self::SECRET));
        // It leaves sockets in /tmp, whatever TMPDIR is. A shell is its parent, because nsenter would stop with it.
        let run = format!(
            ". ./s3.env; mkdir -p s3 /run/s3; mount --bind s3 /run/s3; cd /run/s3; mount -t tmpfs tmpfs /tmp
             /run/weed server -dir=/run/s3 -ip={OUTSIDE} -s3 -master.volumeSizeLimitMB=256 -volume.max=60 \
                 -volume.minFreeSpace=0 & echo $! >/run/weed.pid; wait"
        );
        outside.sh(&format!("chmod 600 s3.env; touch /run/weed; mount --bind {} /run/weed", weed.display())).ok();
        outside.spawn("bucket", &format!("unshare --mount sh -ec {}", quote(&run)));
        outside.until(&format!("curl -sm 2 {OUTSIDE}:8333"));
        let first = Self::ADDRESS.replace("shop", "first");
        // An attempt that was cut short may have created its repository, so each has its own.
        outside.until(&format!(". ./s3.env; RESTIC_PASSWORD=x timeout 20 restic --no-cache -r {first}-$$ init"));
        Some(Self { outside })
    }

    /// `--key-file` and `--env-file`, for any host.
    pub fn flags(&self) -> String {
        format!("--key-file {0}/recovery.key --env-file {0}/s3.env", self.outside.path().display())
    }

    /// The beginning of a script in which `restic` opens one part of the backups.
    pub fn opening(&self, part: &str) -> String {
        format!(
            ". {0}/s3.env; export RESTIC_REPOSITORY={1}/{part}
             export RESTIC_PASSWORD=$( (echo {part}; tr -cd '!-~' <{0}/recovery.key) | sha256sum | cut -c-64)",
            self.outside.path().display(),
            Self::ADDRESS
        )
    }

    /// A command that succeeds if a part has a lock. It is quicker than restic.
    pub fn is_locked(&self, part: &str) -> String {
        let url = format!("{OUTSIDE}:8888/buckets/bucket/shop/{part}/locks/");
        format!("curl -sH 'Accept: application/json' {url} | grep -q FullPath")
    }

    /// The sum of the objects below [`Self::ADDRESS`]. The server's own files also hold deleted ones.
    #[track_caller]
    pub fn size_bytes(&self) -> u64 {
        const IS_DIRECTORY: u64 = 1 << 31;
        let mut size_bytes = 0;
        let mut dirs = vec!["/buckets/bucket/shop".to_owned()];
        while !dirs.is_empty() {
            let urls: Vec<_> = dirs.drain(..).map(|dir| format!("'{OUTSIDE}:8888{dir}/?limit=100000'")).collect();
            let listings = self.outside.sh(&format!("curl -sSH 'Accept: application/json' {}", urls.join(" "))).ok();
            for listing in serde_json::Deserializer::from_str(&listings).into_iter::<Value>() {
                for entry in listing.unwrap()["Entries"].as_array().into_iter().flatten() {
                    if entry["Mode"].as_u64().unwrap() & IS_DIRECTORY == 0 {
                        size_bytes += entry["FileSize"].as_u64().unwrap();
                    } else {
                        dirs.push(entry["FullPath"].as_str().unwrap().to_owned());
                    }
                }
            }
        }
        size_bytes
    }

    /// With `STOP` it takes connections and answers nothing, until `CONT`.
    #[track_caller]
    pub fn signal(&self, signal: &str) {
        self.outside.sh(&format!("kill -s {signal} $(cat /run/weed.pid)")).ok();
    }

    /// Limits what a host sends to the bucket and gets from it, until the host boots. Other traffic stays fast.
    #[track_caller]
    pub fn slow_down(&self, host: &Host, rate: &str) {
        let limit = |link: &str, port: &str| {
            format!(
                "tc qdisc replace dev {link} root handle 1: htb
                 tc class replace dev {link} parent 1: classid 1:1 htb rate {rate} quantum 1500
                 tc filter add dev {link} parent 1: protocol ip u32 match ip {port} 8333 0xffff flowid 1:1"
            )
        };
        host.sh(&limit("eth0", "dport")).ok();
        self.outside.sh(&limit(&format!("{}-eth0", host.name), "sport")).ok();
    }
}

impl Restic {
    /// `None` unless `PATH` has a restic of 0.18 or later for [`Self::Newest`].
    pub fn path(self) -> Option<PathBuf> {
        let version = |path: &PathBuf| {
            let said = String::from_utf8(Command::new(path).arg("version").output().unwrap().stdout).unwrap();
            said.split([' ', '.']).skip(1).take(2).map(|number| number.parse::<u32>().unwrap()).collect::<Vec<_>>()
        };
        if self == Self::Oldest {
            return needs::tool("restic").then(|| in_path("restic").min_by_key(version))?;
        }
        let newest = in_path("restic").max_by_key(version).filter(|path| version(path) >= vec![0, 18]);
        needs::unpackaged(newest.is_some(), "restic 0.18").then_some(newest)?
    }
}

impl Host {
    /// Until the host boots.
    #[track_caller]
    pub fn install_restic(&self, restic: Restic) -> Option<()> {
        let path = restic.path()?;
        self.sh(&format!("mount --bind {} \"$(command -v restic)\"", path.display())).ok();
        Some(())
    }
}

fn in_path(program: &str) -> impl Iterator<Item = PathBuf> {
    let dirs: Vec<_> = std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect();
    dirs.into_iter().map(move |dir| dir.join(program)).filter(|path| path.is_file())
}
