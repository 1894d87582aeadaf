//! Finds lego, and what this build of it can do.
//!
//! Debian 12 and 13 have lego 4.9.1, which calls its version `dev`. So the command line is read from `--help`.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::workspace::Workspace;
use skep_base::sys::child::find_program;
use skep_base::sys::error::describe;
use skep_base::sys::mutex::lock;
use skep_base::sys::thread;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::Revision;
use skep_base::types::workload::https::dns::{DnsSettings, LegoReport};

/// A lego that has the swarm's provider.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Lego {
    pub path: PathBuf,
    pub dialect: Dialect,
}

/// The command line that a version of lego takes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Dialect {
    /// A version before 4.19, which has no flag for a fixed wait. The field is the provider's variable for the pause
    /// between two polls, if it has one.
    Early4 { interval_variable: Option<String> },
    /// Version 4.19 or a later 4.x.
    Late4,
    /// Version 5, whose flags follow the command.
    V5,
}

impl Lego {
    /// Tests this machine's lego without the network. The error says why it cannot work with these settings.
    pub fn find(settings: &DnsSettings) -> Result<Self, String> {
        let provider = settings.provider.as_str();
        let path = find_program("lego").map_err(|_| "lego is not installed".to_owned())?;
        let shown = path.display().to_string();
        let cannot_run = |error: io::Error| format!("{shown} does not run: {}", describe(&error));
        let workspace = Workspace::create().map_err(cannot_run)?;
        let ask = |arguments: &[&str]| {
            let mut command = workspace.command(&path);
            command.args(arguments);
            let ended = super::run(command, Vec::new(), PROBE_LIMIT, &|| false).map_err(cannot_run)?;
            Ok::<_, String>(if ended.is_success { ended.output } else { String::new() })
        };

        let help = ask(&["--help"])?;
        let provider_help = ask(&["dnshelp", "-c", provider])?;
        let dialect = if help.contains("--dns.propagation-wait") {
            Dialect::Late4
        } else if help.contains("--dns.disable-cp") {
            let variable = provider_help.split('"').find(|word| word.ends_with("_POLLING_INTERVAL"));
            // The help leaves out the variable of `exec` (providers/dns/exec/exec.go).
            let variable = if provider == "exec" { Some("EXEC_POLLING_INTERVAL") } else { variable };
            Dialect::Early4 { interval_variable: variable.map(str::to_owned) }
        } else if ask(&["run", "--help"])?.contains("--dns.propagation.wait") {
            Dialect::V5
        } else {
            return Err(format!("{shown} does not answer as lego 4 or 5 does"));
        };

        // The help of Debian's 4.9.1 describes providers that were left out of the build, and lego notices that only in
        // the middle of an order. So the program's table of functions decides, unless the help can be believed.
        let is_documented = !provider_help.is_empty();
        let is_help_true = !matches!(dialect, Dialect::Early4 { .. });
        let has = |code: &str| has_package(&path, code).map_err(cannot_run);
        let is_present = if is_documented {
            // No build lacks `exec`. If it is not found, the program is a script or is packed.
            is_help_true || has(provider)? || !has("exec")?
        } else {
            // Version 5 has renamed these providers, and still takes the old codes (providers/dns/zz_gen_dns_providers.go).
            dialect == Dialect::V5 && matches!(provider, "rfc2136" | "acme-dns" | "webnames")
        };
        if !is_present {
            return Err(format!("{shown} lacks the provider {provider}"));
        }
        if settings.wait_ms.is_some() && dialect == (Dialect::Early4 { interval_variable: None }) {
            return Err(format!("{shown} is too old for --dns-wait with the provider {provider}"));
        }
        if script(settings).is_some_and(|script| !script.is_file()) {
            return Err("the daemon does not find the program that EXEC_PATH names".to_owned());
        }
        Ok(Self { path, dialect })
    }
}

/// Returns the program of the provider `exec`, if the settings have an absolute path for it.
fn script(settings: &DnsSettings) -> Option<&Path> {
    let path = Path::new(OsStr::from_bytes(&settings.environment.get("EXEC_PATH")?.0));
    (settings.provider == "exec" && path.is_absolute()).then_some(path)
}

/// Whether the program contains a function of the provider's Go package. Go keeps these names in a stripped program.
fn has_package(program: &Path, provider: &str) -> io::Result<bool> {
    let name = format!("/providers/dns/{}.", provider.replace('-', ""));
    let mut file = File::open(program)?;
    let mut window = Vec::new();
    loop {
        // The end of the last piece is kept, because the name may lie across two pieces.
        window.drain(..window.len().saturating_sub(name.len()));
        if (&mut file).take(1 << 20).read_to_end(&mut window)? == 0 {
            return Ok(false);
        }
        if window.windows(name.len()).any(|bytes| bytes[0] == b'/' && bytes == name.as_bytes()) {
            return Ok(true);
        }
    }
}

/// Keeps a manager's report about its lego up to date. It tests lego again when the settings or the program change.
#[derive(Default)]
pub struct LegoWatch {
    /// What the latest test was about, and when it began.
    tested: Option<(Tested, Instant)>,
    /// The result of the latest test. It is `None` while that test runs.
    result: Arc<Mutex<Option<LegoReport>>>,
    /// The latest result, which stands while the next test runs.
    report: Option<LegoReport>,
}

#[derive(PartialEq, Eq)]
struct Tested {
    settings_version: Revision,
    has_script: bool,
    /// The inode, size and time of change of the program, if there is one.
    program: Option<(u64, u64, i64)>,
}

impl LegoWatch {
    /// Returns the latest report, and never waits for a test. `stored` has the swarm's settings and their revision, and
    /// is `None` while DNS-01 is off.
    pub fn report(&mut self, stored: Option<(DnsSettings, Revision)>) -> Option<LegoReport> {
        let Some((settings, settings_version)) = stored else {
            self.tested = None;
            self.report = None;
            return None;
        };
        let result = lock(&self.result).clone();
        if self.tested.is_some() {
            if result.is_none() {
                return self.report.clone();
            }
            self.report = result;
        }

        let metadata = find_program("lego").and_then(std::fs::metadata).ok();
        let wanted = Tested {
            settings_version,
            has_script: script(&settings).is_some_and(Path::is_file),
            program: metadata.map(|file| (file.ino(), file.len(), file.ctime())),
        };
        // A failed test is repeated, because the machine may only have been short of time or memory.
        let has_fault = self.report.as_ref().is_some_and(|report| report.fault.is_some());
        let is_due = match &self.tested {
            Some((tested, at)) => *tested != wanted || (has_fault && monotonic().since(*at) > RETEST_PAUSE),
            None => true,
        };
        if is_due {
            self.test(wanted, settings);
        }
        self.report.clone()
    }

    fn test(&mut self, wanted: Tested, settings: DnsSettings) {
        self.result = Arc::default();
        let result = self.result.clone();
        let settings_version = wanted.settings_version;
        let started = thread::spawn("lego-test", move || {
            let fault = Lego::find(&settings).err();
            *lock(&result) = Some(LegoReport { settings_version, fault });
        });
        // Without a thread, the next call tries again.
        self.tested = started.is_ok().then(|| (wanted, monotonic()));
    }
}

const PROBE_LIMIT: Duration = Duration::from_secs(30);
const RETEST_PAUSE: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_provider_is_found_by_its_functions_also_across_two_pieces() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let mut program = vec![b' '; (1 << 20) - 10];
        program.extend(b"lego/v4/providers/dns/acmedns.NewDNSProvider https://go-acme.github.io/lego/dns/cloudflare");
        std::fs::write(file.path(), program).expect("a write");
        let has = |provider: &str| has_package(file.path(), provider).expect("a read");
        assert!(has("acme-dns"));
        assert!(!has("cloudflare") && !has("acme"));
    }
}
