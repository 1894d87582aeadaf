//! Chooses the binary for each machine of `skep node add`, `cluster init` and `cluster upgrade`.
//!
//! With `--binary`, only those files count. Otherwise the first of these that has the machine's processor is taken: this
//! program, a manager's binary, the release. Each binary is fetched once, and nothing is downloaded without consent.

use std::path::PathBuf;
use std::rc::Rc;

use clap::Args;

use super::binary::{Binary, MAX_BYTES, is_version};
use super::host::{Host, Logins, quote};
use super::machine::Machine;
use super::release::{self, Releases};
use skep_daemon::setup::VERSION;
use skep_deploy::command::exit::{Failure, refusal};
use skep_deploy::command::ui::Ui;

#[derive(Clone, Debug, Args)]
pub struct SourceArgs {
    /// Install this binary, or the one in a release's .tar.gz; give it once for each processor [default: this program if
    /// it fits the machine, or else one that is fetched]
    #[arg(long, value_name = "FILE")]
    binary: Vec<PathBuf>,
    /// Do not ask before downloading a release of skep
    #[arg(long)]
    download: bool,
}

pub struct Sources {
    /// The files of `--binary`, or else this program if it can run a node.
    at_hand: Vec<Rc<Binary>>,
    is_given: bool,
    fetched: Vec<Rc<Binary>>,
    /// The version that is fetched.
    version: String,
    /// The destinations for ssh of the managers that may have it.
    managers: Vec<String>,
    releases: Option<Releases>,
    /// `None` until a person has been asked.
    may_download: Option<bool>,
    ui: Ui,
}

impl Sources {
    /// Reads the files of `--binary`. Whatever is fetched later has this program's version.
    pub fn new(args: &SourceArgs, ui: &Ui) -> Result<Self, Failure> {
        let is_given = !args.binary.is_empty();
        let mut at_hand: Vec<Rc<Binary>> = Vec::new();
        for path in &args.binary {
            let binary = Binary::read(path)?;
            if at_hand.iter().any(|earlier| earlier.processor == binary.processor) {
                let why = format!("--binary names two programs for {}", binary.processor[0]);
                return Err(Failure::usage(why).with_hint("give one for each processor"));
            }
            at_hand.push(Rc::new(binary));
        }
        if !is_given {
            at_hand.extend(Binary::own()?.map(Rc::new));
        }
        let can_ask = ui.has_person();
        Ok(Self {
            at_hand,
            is_given,
            fetched: Vec::new(),
            version: VERSION.to_owned(),
            managers: Vec::new(),
            releases: Releases::configured(),
            may_download: if can_ask && !args.download { None } else { Some(args.download) },
            ui: ui.clone(),
        })
    }

    /// Fetches a swarm's version instead, by preference from one of its managers.
    pub fn for_swarm(self, version: String, managers: Vec<String>) -> Self {
        Self { version, managers, ..self }
    }

    pub fn for_machine(&mut self, machine: &Machine) -> Result<Rc<Binary>, Failure> {
        if let Some(binary) = best_for(machine, &self.at_hand) {
            return Ok(binary);
        }
        let processor = machine.processor.as_str();
        if machine.is_32_bit {
            let why = format!("it has a 32-bit system on {processor}, for which skep is not offered");
            return Err(refusal(why, "install a 64-bit operating system on it"));
        }
        if self.is_given {
            let names: Vec<&str> = self.at_hand.iter().map(|binary| binary.processor[0]).collect();
            let why = format!("its processor is {processor}, and the binary is for {}", names.join(" or "));
            let hint = format!("give --binary once for each processor, or leave it out; {}", how_to_build(processor));
            return Err(refusal(why, hint));
        }
        if let Some(binary) = best_for(machine, &self.fetched) {
            return Ok(binary);
        }
        let binary = match self.copy_from_a_manager(processor) {
            Some(binary) => Rc::new(binary),
            None => Rc::new(self.download(processor)?),
        };
        self.fetched.push(binary.clone());
        Ok(binary)
    }

    fn copy_from_a_manager(&self, processor: &str) -> Option<Binary> {
        for manager in &self.managers {
            match self.copy_from(manager, processor) {
                Ok(Some(binary)) => return Some(binary),
                Ok(None) => {}
                Err(failure) => self.ui.warn(&format!("cannot copy skep from {manager}: {}", failure.message)),
            }
        }
        None
    }

    /// Returns `None` if the manager has another processor or version.
    fn copy_from(&self, manager: &str, processor: &str) -> Result<Option<Binary>, Failure> {
        let (host, answer) = Host::log_in(manager, &self.ui, Logins::Shared, DESCRIBE, |it| Ok(it.to_owned()))?;
        let words: Vec<&str> = answer.splitn(5, ' ').collect();
        let [its_processor, digest, "skep", version, path] = *words else { return Ok(None) };
        if its_processor != processor || version != self.version {
            return Ok(None);
        }
        host.say(&format!("fetching its skep {version}"));
        let bytes = host.read(&format!("cat {}", quote(path)), MAX_BYTES)?;
        let binary = Binary::of(bytes).map_err(Failure::damaged)?;
        if binary.digest.hex() != digest {
            return Err(Failure::damaged("the copy differs from the file there"));
        }
        // A 64-bit kernel may run a 32-bit skep.
        Ok((binary.processor[0] == processor).then_some(binary))
    }

    fn download(&mut self, processor: &str) -> Result<Binary, Failure> {
        let version = &self.version;
        let need = format!("it needs skep {version} for Linux on {processor}");
        let give_binary = format!("give one with --binary; {}", how_to_build(processor));
        if !release::PROCESSORS.contains(&processor) || !is_version(version) {
            return Err(refusal(format!("{need}, which no release has"), give_binary));
        }
        let Some(releases) = &self.releases else {
            let why = format!("{need}, and this build has no address of releases");
            return Err(refusal(why, format!("{give_binary}; or set {}", release::VARIABLE)));
        };
        let url = releases.archive_url(version, processor)?;
        let question = format!("The machine needs skep {version} for Linux on {processor}. Download {url}? [Y/n]");
        if !*self.may_download.get_or_insert_with(|| self.ui.offer(&question)) {
            let hint = format!("add --download to fetch {url}, or give that file with --binary");
            return Err(refusal(format!("{need}, and nothing is downloaded unasked"), hint));
        }
        self.ui.note(format!("downloading {url}"));
        releases.download(version, processor)
    }
}

/// A 64-bit kernel may run two of the binaries. The one with the word size of the system is better.
fn best_for(machine: &Machine, binaries: &[Rc<Binary>]) -> Option<Rc<Binary>> {
    let fitting = binaries.iter().filter(|binary| machine.can_run(binary.processor));
    fitting.min_by_key(|binary| (binary.processor.len() > 1) != machine.is_32_bit).cloned()
}

fn how_to_build(processor: &str) -> String {
    format!("on Linux, `TARGET={processor}-unknown-linux-gnu scripts/dist` builds one")
}

/// Prints the processor, and the digest, the version and the path of the skep that `ssh://` runs there.
const DESCRIBE: &str = "path=$(command -v skep) && sum=$(sha256sum <\"$path\") && \
    echo \"skep-answer $(uname -m) ${sum%% *} $(\"$path\" --version) $path\"";

#[cfg(test)]
mod tests {
    use super::super::binary::tests::{AARCH64, ARM, X86_64, program};
    use super::super::release::tests::release;
    use super::*;
    use skep_deploy::command::ui::Form;

    fn sources(at_hand: &[u8], is_given: bool) -> Sources {
        Sources {
            at_hand: at_hand.iter().map(|machine| Rc::new(Binary::of(program(*machine)).unwrap())).collect(),
            is_given,
            fetched: Vec::new(),
            version: "1.2.3".to_owned(),
            managers: Vec::new(),
            releases: None,
            may_download: Some(false),
            ui: Ui::new(Form::Json),
        }
    }

    /// Returns the processor of the chosen binary, or the refusal.
    fn check(sources: &mut Sources, processor: &str, facts: &str) -> String {
        let machine = Machine::of(&format!("Linux {processor} systemd root {facts}")).unwrap();
        sources.for_machine(&machine).map_or_else(|failure| failure.text(), |binary| binary.processor[0].to_owned())
    }

    #[test]
    fn each_machine_gets_the_given_binary_for_its_processor_and_no_other_source() {
        let mut all = sources(&[ARM, AARCH64, X86_64], true);
        assert_eq!(check(&mut all, "x86_64", "64-bit"), "x86_64");
        assert_eq!(check(&mut all, "aarch64", "64-bit node"), "aarch64");
        assert_eq!(check(&mut all, "aarch64", "32-bit"), "arm");

        let mut one = Sources { releases: Some(release()), may_download: Some(true), ..sources(&[ARM], true) };
        assert!(check(&mut one, "aarch64", "64-bit").contains("its processor is aarch64, and the binary is for arm"));
        assert_eq!(check(&mut one, "aarch64", "64-bit node"), "arm");
    }

    #[test]
    fn a_release_is_downloaded_once_and_only_with_consent_where_this_program_does_not_fit() {
        let mut laptop = Sources { releases: Some(release()), ..sources(&[X86_64], false) };
        assert_eq!(check(&mut laptop, "x86_64", "64-bit"), "x86_64");
        let refused = check(&mut laptop, "aarch64", "64-bit");
        assert!(refused.contains("add --download to fetch http://127.0.0.1:"), "{refused}");

        laptop.may_download = Some(true);
        assert_eq!(check(&mut laptop, "aarch64", "64-bit"), "aarch64");
        laptop.releases = None;
        assert_eq!(check(&mut laptop, "aarch64", "64-bit"), "aarch64");
        assert!(check(&mut laptop, "aarch64", "32-bit").contains("a 64-bit operating system"));
    }

    #[test]
    fn a_machine_without_a_source_is_told_how_to_get_a_binary() {
        let mut client = sources(&[], false);
        assert!(check(&mut client, "aarch64", "64-bit").contains("`TARGET=aarch64-unknown-linux-gnu scripts/dist`"));
        assert!(check(&mut client, "s390x", "64-bit").contains("which no release has"));
        assert!(check(&mut client, "armv7l", "32-bit").contains("not offered"));
    }
}
