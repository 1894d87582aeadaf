//! The binary that another machine gets, and its way there.

use std::io::{self, Read as _};
use std::path::Path;

use flate2::read::GzDecoder;

use super::host::{Host, quote};
use super::machine::{Processor, processor_of};
use skep_base::image::digest::Digest;
use skep_daemon::setup::{OWN_BINARY, VERSION};
use skep_deploy::command::context::read_data_with_hint;
use skep_deploy::command::exit::Failure;

/// A program for Linux. Only a machine with its processor can tell whether it is skep, and can run a node.
pub struct Binary {
    pub bytes: Vec<u8>,
    pub processor: Processor,
    pub digest: Digest,
    /// Whether it is this program.
    pub is_own: bool,
}

/// A private directory on a host, with the binary as `skep`.
pub struct Copied {
    pub dir: String,
    /// As the binary has printed it there.
    pub version: String,
}

impl Binary {
    /// Takes a program, or a release's archive. An error says what else the contents are.
    pub fn of(contents: Vec<u8>) -> Result<Self, String> {
        let bytes = if contents.starts_with(GZIP_MAGIC) { unpack(&contents)? } else { contents };
        if MACH_O_MAGICS.iter().any(|magic| bytes.starts_with(magic)) {
            return Err("it is a program for macOS, and a node needs one for Linux".to_owned());
        }
        let processor = processor_of(&bytes).ok_or("it is not a program for a known processor")?;
        let digest = Digest::of(&bytes);
        Ok(Self { bytes, processor, digest, is_own: false })
    }

    /// Reads a file of `--binary`.
    pub fn read(path: &Path) -> Result<Self, Failure> {
        let contents = read_data_with_hint(path, MAX_BYTES, WHICH_FILE)?;
        Self::of(contents)
            .map_err(|why| Failure::usage(format!("--binary {}: {why}", path.display())).with_hint(WHICH_FILE))
    }

    /// Returns this program, unless it is only the client.
    pub fn own() -> Result<Option<Self>, Failure> {
        if !cfg!(node) {
            return Ok(None);
        }
        Ok(Some(Self { is_own: true, ..Self::read(Path::new(OWN_BINARY))? }))
    }

    /// Copies the binary, and checks there that it is whole, runs, and is a node's build of skep.
    pub fn copy_to(&self, host: &Host<'_>) -> Result<Copied, Failure> {
        host.say(&format!("copying skep ({} MB)", self.bytes.len().div_ceil(1_000_000)));
        let answer = host.ask(&copy_script(&self.digest), &self.bytes).map_err(|failure| {
            if !failure.hint.is_empty() {
                return failure;
            }
            failure.with_hint("the user's home needs room for skep; `scripts/dist` builds one that needs no library")
        })?;
        let (dir, version) = answer.rsplit_once(" skep ").unwrap_or((&answer, VERSION));
        Ok(Copied { dir: dir.to_owned(), version: version.to_owned() })
    }
}

impl Copied {
    /// For a copy that no script of [`in_directory`] will use.
    pub fn remove(&self, host: &Host<'_>) {
        // The caller has a failure of its own to report, or can go on.
        let _ = host.run(&in_directory(&self.dir, ":"), b"", |_| {});
    }
}

/// A script that has the directory of [`COPY`] in `$dir`, and deletes it afterwards.
pub fn in_directory(dir: &str, command: &str) -> String {
    let clean_up =
        r#"trap 'rm -f "$dir/skep" "$dir/token" "$dir/registries"; rmdir "$dir"' EXIT; trap 'exit 1' HUP INT"#;
    format!("dir={}; {clean_up}; {command}", quote(dir))
}

/// Whether a version that another program has stated is safe in a file's name and in a URL.
pub fn is_version(text: &str) -> bool {
    text.starts_with(|it: char| it.is_ascii_digit())
        && text.chars().all(|it| it.is_ascii_alphanumeric() || ".-+".contains(it))
}

fn copy_script(digest: &Digest) -> String {
    format!("digest={}; {COPY}", digest.hex())
}

/// Returns the file `skep` of a release's archive. Nothing is written to the disk.
fn unpack(archive: &[u8]) -> Result<Vec<u8>, String> {
    let damaged = |_: io::Error| "it is a damaged archive".to_owned();
    let mut archive = tar::Archive::new(GzDecoder::new(archive).take(MAX_BYTES as u64));
    let mut program = None;
    for entry in archive.entries().map_err(damaged)? {
        let mut entry = entry.map_err(damaged)?;
        let is_program = matches!(&*entry.path_bytes(), b"skep" | b"./skep");
        if is_program && entry.header().entry_type().is_file() {
            let mut bytes = Vec::new();
            entry.read_to_end(&mut bytes).map_err(damaged)?;
            program = Some(bytes);
        }
    }
    // The decoder compares gzip's checksum only at the end.
    let mut rest = archive.into_inner();
    io::copy(&mut rest, &mut io::sink()).map_err(damaged)?;
    if rest.limit() == 0 {
        return Err("it is an archive that is too large".to_owned());
    }
    program.ok_or_else(|| "it is an archive without the file skep".to_owned())
}

/// Copies into the home directory, because `/tmp` often forbids programs.
///
/// A run that is interrupted after the copy leaves its directory. The script removes those that are a day old.
const COPY: &str = "for old in \"$HOME\"/.skep-add.??????; do \
    [ -n \"$(find \"$old\" -prune -type d -mtime +0 2>/dev/null)\" ] || continue; \
    rm -f \"$old/skep\" \"$old/token\" \"$old/registries\"; rmdir \"$old\"; done; \
    dir=$(mktemp -d \"$HOME/.skep-add.XXXXXX\") || exit; \
    fail() { rm -f \"$dir/skep\"; rmdir \"$dir\"; [ $# = 1 ] || { echo \"skep: $2\"; echo \"hint: $3\"; }; exit $1; }; \
    cat >\"$dir/skep\" && chmod 700 \"$dir/skep\" && sum=$(sha256sum <\"$dir/skep\") || fail 1; \
    [ \"${sum%% *}\" = $digest ] || fail 1 'the copy of skep is damaged' 'repeat the command'; \
    version=$(\"$dir/skep\" --version) || fail 1; \
    [ \"${version%% *}\" = skep ] || fail 1 'the binary is not skep' 'give a build of skep with --binary'; \
    if \"$dir/skep\" version --json 2>/dev/null | grep -q 'client_only.: *true'; then \
    fail 3 'the binary is only the client, and cannot run a node' 'give a full build for Linux with --binary'; fi; \
    echo \"skep-answer $dir $version\"";
const WHICH_FILE: &str = "give a release's skep-VERSION-PROCESSOR-linux.tar.gz, or what `scripts/dist` builds on Linux";
/// RFC 1952, section 2.3.1.
const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];
/// `MH_MAGIC_64` and `FAT_MAGIC` of Apple's mach-o/loader.h and mach-o/fat.h, as a file has them.
const MACH_O_MAGICS: [&[u8]; 2] = [&[0xcf, 0xfa, 0xed, 0xfe], &[0xca, 0xfe, 0xba, 0xbe]];
/// Above a binary with debug information.
pub const MAX_BYTES: usize = 1 << 30;

#[cfg(test)]
pub(super) mod tests {
    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;
    use skep_deploy::command::ui::{Form, Ui};

    pub const X86_64: u8 = 62;
    pub const AARCH64: u8 = 183;
    pub const ARM: u8 = 40;

    /// Returns the start of a program with this `e_machine`.
    pub fn program(machine: u8) -> Vec<u8> {
        [b"\x7fELF\x02\x01".as_slice(), &[0; 12], &[machine, 0]].concat()
    }

    /// Returns a `.tar.gz` with the file `NOTICES` and one other.
    pub fn archive(name: &str, contents: &[u8]) -> Vec<u8> {
        let mut builder = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
        for (name, contents) in [("NOTICES", b"licences".as_slice()), (name, contents)] {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(tar::EntryType::Regular);
            header.set_size(contents.len() as u64);
            builder.append_data(&mut header, name, contents).unwrap();
        }
        builder.into_inner().unwrap().finish().unwrap()
    }

    fn check(contents: Vec<u8>) -> String {
        Binary::of(contents).map_or_else(|why| why, |binary| binary.processor[0].to_owned())
    }

    #[test]
    fn a_binary_is_a_program_for_linux_or_a_whole_archive_with_one() {
        assert_eq!(check(program(X86_64)), "x86_64");
        assert_eq!(check(archive("skep", &program(AARCH64))), "aarch64");
        assert!(check(archive("skep", &[0xcf, 0xfa, 0xed, 0xfe, 12, 0, 0, 1])).contains("for macOS"));
        assert!(check(archive("other", &program(AARCH64))).contains("without the file skep"));
        assert!(check(b"#!/bin/sh\n".to_vec()).contains("not a program"));

        let mut changed = archive("skep", &program(AARCH64));
        let checksum = changed.len() - 8;
        changed[checksum] ^= 1;
        assert_eq!(check(changed), "it is a damaged archive");
    }

    /// Copies a script that prints `json` for `version --json`. Returns the answer or the error, and the count of what stays.
    #[cfg(target_os = "linux")]
    fn check_copy(json: &str, is_cut: bool) -> (String, usize) {
        let home = tempfile::tempdir().unwrap();
        let program = format!("#!/bin/sh\n[ $1 = version ] && echo '{json}' || echo skep 0.4.0\n\n");
        let copy = copy_script(&Digest::of(program.as_bytes()));
        let script = format!("HOME={}; {copy}", quote(home.path().to_str().unwrap()));
        let sent = if is_cut { program.trim_end() } else { program.as_str() };
        let said =
            Host::local(&Ui::new(Form::Json)).ask(&script, sent.as_bytes()).unwrap_or_else(|failure| failure.message);
        (said, home.path().read_dir().unwrap().count())
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_copy_removes_what_an_interrupted_run_has_left_a_day_ago() {
        let home = tempfile::tempdir().unwrap();
        let program = b"#!/bin/sh\necho skep 0.4.0\n";
        let leave = "mkdir .skep-add.oldold .skep-add.recent; touch .skep-add.oldold/skep .skep-add.recent/skep; \
                     touch -d '25 hours ago' .skep-add.oldold";
        let copy = copy_script(&Digest::of(program));
        let script = format!("HOME={}; cd; {leave}; {copy}", quote(home.path().to_str().unwrap()));
        Host::local(&Ui::new(Form::Json)).ask(&script, program).unwrap();
        assert!(!home.path().join(".skep-add.oldold").exists());
        assert!(home.path().join(".skep-add.recent/skep").exists());
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_machine_keeps_neither_a_damaged_copy_nor_a_client_build() {
        for json in [r#"{"version": "0.4.0"}"#, r#"{"client_only": false}"#] {
            let (answer, kept) = check_copy(json, false);
            assert!(answer.ends_with(" skep 0.4.0") && kept == 1, "{answer}");
        }
        assert_eq!(check_copy("{}", true), ("the copy of skep is damaged".to_owned(), 0));
        let client = check_copy(r#"{"client_only": true}"#, false);
        assert_eq!(client, ("the binary is only the client, and cannot run a node".to_owned(), 0));
    }
}
