//! Runs `docker` or `podman` on this machine to build images. skep runs the programs instead of calling an API, because
//! they know the user's contexts, builders and logins.
//!
//! Each run of `skep up` gives its images random temporary tags, so that a concurrent run cannot change what it pushes.
//! The image id from `--iidfile` would not work for this: with containerd's image store, some versions of buildx write
//! an id that Docker cannot find.

use std::collections::{BTreeSet, VecDeque};
use std::ffi::OsStr;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::process::{ChildStdout, Command, Output, Stdio};

use serde_json::Value;

use super::priming::Priming;
use super::tags::{TemporaryTags, cache_directory};
use crate::command::exit::Failure;
use crate::stack::{Build, BuildOption, BuildSecret, Dockerfile};
use skep_base::image::digest::Digest;
use skep_base::image::platform::Platform;
use skep_base::sys::error::describe;
use skep_base::sys::thread;
use skep_base::types::Code;
use skep_base::types::object::Sensitive;

/// The program that builds images. Dropping it cancels its priming, and removes its temporary tags and those that
/// killed runs have left.
pub struct Builder {
    program: String,
    /// Whether the commands run with `DOCKER_BUILDKIT=1`. Docker 20.10 needs that variable to use BuildKit. Later
    /// versions fail with it if the buildx plugin is missing, so `probe` tries with it and then without it.
    asks_for_buildkit: bool,
    /// The flags that `build --help` lists.
    flags: BTreeSet<String>,
    pub temporary_tags: TemporaryTags,
    pub priming: Priming,
}

/// An image in the local engine.
#[cfg_attr(test, derive(Default))]
pub struct LocalImage {
    pub tag: String,
    /// The id of the image: the digest of its configuration. With containerd's image store, it is the digest of the
    /// manifest instead.
    pub id: String,
    /// The architecture of the image. It is empty if the engine reports none.
    pub architecture: String,
    /// The paths that the image declares with `VOLUME`.
    pub volumes: Vec<String>,
    /// The digests of the uncompressed layers.
    pub diff_ids: Vec<Digest>,
    /// The size of the layers as the engine stores them, or 0 if it reports none.
    pub size_bytes: u64,
}

/// One command line for the builder, with its environment and its input.
#[derive(Debug, Default)]
pub struct Invocation {
    pub arguments: Vec<String>,
    /// The environment variables that hold the values of secrets. The values are not arguments, because every user of a
    /// machine can read a command line.
    pub variables: Vec<(String, Sensitive)>,
    /// The text of an inline Dockerfile, for standard input.
    pub input: Option<String>,
    pub warnings: Vec<String>,
}

/// The error of a build, with the last lines that the builder has printed.
pub struct BuildFailure {
    pub failure: Failure,
    pub last_lines: Vec<String>,
}

impl Builder {
    /// Returns the program that the user has `chosen`, or else the first of Docker and Podman whose engine answers.
    pub fn find(chosen: Option<&str>) -> Result<Self, Failure> {
        let programs = match chosen {
            Some(program) => vec![program],
            None => vec!["docker", "podman"],
        };
        let mut causes = Vec::new();
        for program in programs {
            match Self::probe(program) {
                Ok(builder) => return Ok(builder),
                Err(why) => causes.push(format!("{program}: {why}")),
            }
        }
        Err(Failure::internal(format!("no engine on this machine can build images ({})", causes.join("; ")))
            .with_hint("install or start Docker or Podman; --no-build keeps the images that are deployed"))
    }

    /// Checks that `program` reaches its engine, and reads which flags its `build` has.
    fn probe(program: &str) -> Result<Self, String> {
        let mut builder = Self {
            program: program.to_owned(),
            asks_for_buildkit: false,
            flags: BTreeSet::new(),
            temporary_tags: TemporaryTags::default(),
            priming: Priming::default(),
        };
        // `version` fails if the program cannot reach its engine.
        builder.output_of(&["version"])?;

        // Try with `DOCKER_BUILDKIT=1`, unless the user has set that variable. Docker 20.10 needs it to use BuildKit.
        let is_set_by_user = std::env::var_os(BUILDKIT).is_some_and(|value| !value.is_empty());
        builder.asks_for_buildkit = !is_set_by_user;
        let help = match builder.output_of(&["build", "--help"]) {
            Ok(help) => help,
            // Later versions of Docker fail with the variable if the buildx plugin is missing, so try without it.
            Err(_) => {
                builder.asks_for_buildkit = false;
                builder.output_of(&["build", "--help"])?
            }
        };
        builder.flags = flags_in(&help);

        // Each engine has its own lists of tags, because it cannot remove those of another one.
        if let Some(cache) = cache_directory() {
            let mut engine = program.to_owned();
            for variable in ["DOCKER_HOST", "DOCKER_CONTEXT", "CONTAINER_HOST"] {
                engine.push_str(&std::env::var(variable).unwrap_or_default());
            }
            let directory = cache.join("tags").join(Digest::of(engine.as_bytes()).hex());
            builder.temporary_tags = TemporaryTags::listed_in(&directory);
        }
        Ok(builder)
    }

    /// Refuses a build that needs a flag which this builder lacks. Returns warnings about the options that have no
    /// effect, and about Finder's files.
    pub fn check(&self, build: &Build) -> Result<Vec<String>, Failure> {
        let mut warnings = render(&self.flags, build, "", &[])?.warnings;
        if let Some(context) = build.directory()
            && has_unignored_finder_file(context)
        {
            let why = "so opening a folder in Finder can change the image; add `**/.DS_Store` to .dockerignore";
            warnings.push(format!("{} has a .DS_Store, {why}", context.display()));
        }
        if let Some(path) = build.directory().and_then(ignore_file_in_utf16) {
            let why = "so the builder ignores no file; save it as UTF-8";
            warnings.push(format!("{} has zero bytes, as UTF-16 has, {why}", path.display()));
        }
        Ok(warnings)
    }

    /// Builds an image for `platform`, and calls `each_line` for each line of the builder's output. The image gets a
    /// temporary tag and the tags in `names`. These tags stay, so that the engine keeps the layers for the next build.
    pub fn build(
        &self,
        build: &Build,
        platform: &str,
        names: &[&str],
        mut each_line: impl FnMut(&str),
    ) -> Result<LocalImage, Box<BuildFailure>> {
        let mut last_lines = VecDeque::new();
        let mut built = self.attempt(build, platform, names, None, &mut last_lines, &mut each_line);
        // If the image has the wrong architecture, build again without the layer cache. The cache of Podman 4.3 ignores
        // the platform after `FROM scratch`.
        let has_wrong_architecture = built.as_ref().is_ok_and(|image| image.is_foreign_to(platform));
        if has_wrong_architecture && self.flags.contains("--layers") {
            built = self.attempt(build, platform, names, Some("--layers=false"), &mut last_lines, &mut each_line);
        }

        let failure = match built {
            Ok(image) if image.is_foreign_to(platform) => {
                let why = format!("the builder was asked for {platform}, and has built for {}", image.architecture);
                Failure::internal(why)
                    .with_hint("the base image needs that platform, and Docker needs its buildx plugin")
            }
            Ok(image) => return Ok(image),
            Err(failure) => failure,
        };
        Err(Box::new(BuildFailure { failure, last_lines: last_lines.into() }))
    }

    /// Runs the build once. It keeps the end of the builder's output in `last_lines`.
    fn attempt(
        &self,
        build: &Build,
        platform: &str,
        names: &[&str],
        extra_flag: Option<&str>,
        last_lines: &mut VecDeque<String>,
        each_line: &mut dyn FnMut(&str),
    ) -> Result<LocalImage, Failure> {
        let tag = self.temporary_tags.add(repository_of(names[0]));
        let mut tags = vec![tag.as_str()];
        tags.extend(names);
        let mut invocation = render(&self.flags, build, platform, &tags)?;
        if let Some(flag) = extra_flag {
            // Argument 0 is the word `build`, and the flag goes right after it.
            invocation.arguments.insert(1, flag.to_owned());
        }

        // Run the builder, and watch its output for a warning that a base image is for another platform.
        let mut wrong_base = None;
        let has_succeeded = self.run(invocation, |line| {
            if wrong_base.is_none() {
                wrong_base = foreign_base(line, platform);
            }
            each_line(line);
            if last_lines.len() == KEPT_LINES {
                last_lines.pop_front();
            }
            last_lines.push_back(line.to_owned());
        })?;
        if !has_succeeded {
            let advice = hint(&last_lines.make_contiguous().join("\n"), platform, &self.flags);
            let failure = Failure::internal(format!("`{} build` has failed for {platform}", self.program));
            return Err(failure.with_hint(advice));
        }

        let image = self.inspect(tag)?;
        match wrong_base {
            // The builder succeeds even with a base image for the wrong platform, but the result would not run.
            Some(base_platform) => Err(wrong_base_failure(platform, &base_platform)),
            None => Ok(image),
        }
    }

    /// Returns the image that the engine has under `name`, if any. The image gets a temporary tag in the repository of
    /// `pushed_name`.
    pub fn existing(&self, name: &str, pushed_name: &str) -> Option<LocalImage> {
        let tag = self.temporary_tags.add(repository_of(pushed_name));
        self.output_of(&["tag", name, &tag]).ok()?;
        self.inspect(tag).ok()
    }

    /// Adds the tag `name` to `image`. If another image had that tag, it loses it.
    pub fn add_tag(&self, image: &LocalImage, name: &str) -> Result<(), Failure> {
        let failure = |why| Failure::internal(format!("`{} tag` has failed for {name}: {why}", self.program));
        self.output_of(&["tag", &image.tag, name]).map(drop).map_err(failure)
    }

    /// Runs `save` for an image, and passes the archive to `read` as a stream.
    pub fn save<T>(&self, tag: &str, read: impl FnOnce(ChildStdout) -> Result<T, String>) -> Result<T, Failure> {
        let mut command = self.command(&["save", tag]);
        let mut child =
            command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().map_err(|error| self.cannot_run(&error))?;
        let archive = child.stdout.take().expect("it was asked for");
        // A larger pipe only speeds up the transfer, so an error is ignored.
        #[cfg(node)]
        let _ = rustix::pipe::fcntl_setpipe_size(&archive, 1 << 20);
        let read_result = read(archive);
        let output = child.wait_with_output().map_err(|error| self.cannot_run(&error))?;

        // Both the reading and the program must succeed. The error quotes whichever of them has something to say.
        let cause = match read_result {
            Ok(value) if output.status.success() => return Ok(value),
            Ok(_) => error_line(&output),
            Err(read_error) if output.stderr.is_empty() => read_error,
            Err(read_error) => format!("{read_error}: {}", error_line(&output)),
        };
        Err(Failure::internal(format!("cannot read the archive of `{} save`: {cause}", self.program)))
    }

    /// Returns whether the program is Podman, under whatever name. Docker does not have this flag.
    pub fn is_podman(&self) -> bool {
        self.flags.contains("--tls-verify")
    }

    /// Returns the command that runs `search` or `push` for a `name` in a registry that has no TLS.
    pub fn registry_command(&self, verb: &str, name: &str) -> Command {
        let mut command = self.command(&[verb]);
        // Docker needs no flag for a registry on the loopback.
        if self.is_podman() {
            command.arg("--tls-verify=false");
        }
        // With content trust, Docker would ask for a key to sign the image with.
        command.arg(name).env_remove("DOCKER_CONTENT_TRUST");
        command
    }

    /// Reads what the engine knows of the image with a temporary `tag`.
    fn inspect(&self, tag: String) -> Result<LocalImage, Failure> {
        let missing = |why: &str| Failure::internal(format!("{} does not have the image: {why}", self.program));
        let text = self.output_of(&["image", "inspect", &tag]).map_err(|why| missing(&why))?;

        // The output is a JSON array with one object. Invalid JSON is treated as an answer without an id.
        let parsed: Value = serde_json::from_slice(text.as_bytes()).unwrap_or_default();
        let details = &parsed[0];
        let Some(reported_id) = details["Id"].as_str() else { return Err(missing("it names no id")) };
        // The engine may report the id with or without its prefix.
        let id = format!("sha256:{}", reported_id.trim_start_matches("sha256:"));
        let volumes = match details["Config"]["Volumes"].as_object() {
            Some(paths) => paths.keys().cloned().collect(),
            None => Vec::new(),
        };
        let architecture = details["Architecture"].as_str().unwrap_or_default().to_owned();
        let layers = details["RootFS"]["Layers"].as_array().into_iter().flatten();
        let diff_ids = layers.filter_map(|layer| Digest::parse(layer.as_str()?).ok()).collect();
        let size_bytes = details["Size"].as_u64().unwrap_or(0);
        Ok(LocalImage { tag, id, architecture, volumes, diff_ids, size_bytes })
    }

    /// Runs the builder, and passes each line of its standard output and standard error to `each_line`. Returns whether
    /// the builder has succeeded.
    fn run(&self, invocation: Invocation, each_line: impl FnMut(&str)) -> Result<bool, Failure> {
        let cannot_run = |error: std::io::Error| self.cannot_run(&error);

        // Start the builder, with its standard output and standard error going into one pipe.
        let (output, writer) = std::io::pipe().map_err(cannot_run)?;
        let mut command = self.command(&invocation.arguments);
        command.envs(invocation.variables.iter().map(|(name, value)| (name, OsStr::from_bytes(&value.0))));
        if invocation.input.is_some() {
            command.stdin(Stdio::piped());
        }
        command.stdout(writer.try_clone().map_err(cannot_run)?).stderr(writer);
        let mut child = command.spawn().map_err(cannot_run)?;
        // `command` still holds the writing end of the pipe. Drop it, or the loop below would never see the end of the
        // output.
        drop(command);

        // Send an inline Dockerfile from another thread, so that this thread can read the output meanwhile.
        if let Some(mut pipe) = child.stdin.take()
            && let Some(text) = invocation.input
        {
            // A write error is ignored. A builder that does not read its Dockerfile has failed, and prints why.
            thread::spawn("dockerfile", move || drop(pipe.write_all(text.as_bytes()))).map_err(cannot_run)?;
        }

        read_lines(output, each_line);
        Ok(child.wait().map_err(cannot_run)?.success())
    }

    /// Runs a short command of the builder, and returns its standard output. The error is a phrase that says why it has
    /// failed.
    fn output_of(&self, arguments: &[&str]) -> Result<String, String> {
        let output = self.command(arguments).output().map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound => "not installed".to_owned(),
            _ => describe(&error),
        })?;
        if output.status.success() {
            Ok(String::from_utf8_lossy(&output.stdout).into())
        } else {
            Err(error_line(&output))
        }
    }

    fn command(&self, arguments: &[impl AsRef<OsStr>]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(arguments).stdin(Stdio::null()).env_remove("SKEP_CONTEXT");
        if self.asks_for_buildkit {
            command.env(BUILDKIT, "1");
        }
        command
    }

    fn cannot_run(&self, error: &std::io::Error) -> Failure {
        Failure::internal(format!("cannot run {}: {}", self.program, describe(error)))
    }
}

impl LocalImage {
    /// Returns whether the image was built for an architecture other than the one in `platform`. Returns false if the
    /// engine reports no architecture.
    fn is_foreign_to(&self, platform: &str) -> bool {
        if self.architecture.is_empty() {
            return false;
        }
        // Compare only the architectures: drop the variant, and give both sides the same operating system.
        let requested = Platform { variant: None, ..Platform::parse(platform) };
        let built = Platform { architecture: self.architecture.clone(), ..requested.clone() };
        let is_exact_match = requested.rank(&built) == Some(0);
        !is_exact_match
    }
}

impl Drop for Builder {
    fn drop(&mut self) {
        // A push that ended after the removal of its tag would leave a reference to its digest in the engine.
        self.priming.cancel();
        self.temporary_tags.remove_all(&mut |tags| {
            let mut arguments = vec!["rmi"];
            arguments.extend(tags.iter().map(String::as_str));
            // A build that has not finished has made no tag. The engine then fails, but still removes the other tags.
            let _ = self.output_of(&arguments);
        });
    }
}

/// Returns whether a build context has a `.DS_Store`, and no ignore file that mentions it or excludes everything.
fn has_unignored_finder_file(context: &Path) -> bool {
    let excludes_it = |name: &str| {
        let patterns = skep_base::text::decode_lossy(&std::fs::read(context.join(name)).unwrap_or_default());
        patterns.lines().any(|line| line.contains("DS_Store") || ["*", "**", ".*", "**/.*"].contains(&line.trim()))
    };
    context.join(".DS_Store").exists() && !IGNORE_FILES.into_iter().any(excludes_it)
}

/// Returns an ignore file of a build context that is in UTF-16, as Windows PowerShell writes it. The builder compares
/// its bytes with the names of files (`ignorefile.ReadAll` in moby/patternmatcher), so a secret could get into the image.
fn ignore_file_in_utf16(context: &Path) -> Option<std::path::PathBuf> {
    let mut paths = IGNORE_FILES.into_iter().map(|name| context.join(name));
    paths.find(|path| std::fs::read(path).is_ok_and(|bytes| bytes.contains(&0)))
}

const IGNORE_FILES: [&str; 2] = [".dockerignore", ".containerignore"];

/// Passes each line of the builder's `output` to `each_line`, up to the end of the output or to a read error. A very
/// long line is passed on in pieces, and an empty line is left out.
fn read_lines(output: impl std::io::Read, mut each_line: impl FnMut(&str)) {
    let mut reader = BufReader::new(output);
    let mut line = Vec::new();
    loop {
        let read_bytes = reader.by_ref().take(MAX_LINE_BYTES).read_until(b'\n', &mut line).unwrap_or(0);
        if read_bytes == 0 {
            break;
        }
        let text = readable(&String::from_utf8_lossy(&line));
        line.clear();
        if !text.is_empty() {
            each_line(&text);
        }
    }
}

/// Returns the error of a build for `platform` whose base image is for the platform `base`.
fn wrong_base_failure(platform: &str, base: &Platform) -> Failure {
    let advice = format!(
        "use a base that exists for {platform}, or give the service `platform: {base}`; a stage from \
         which only files are copied can begin with `FROM --platform={base}`"
    );
    Failure::internal(format!("the build for {platform} has got a base image for {base}")).with_hint(advice)
}

/// Returns the command line for `build`. `flags` lists the flags that the builder supports.
fn render(flags: &BTreeSet<String>, build: &Build, platform: &str, tags: &[&str]) -> Result<Invocation, Failure> {
    let mut arguments = vec!["build".to_owned(), format!("--platform={platform}")];
    arguments.extend(tags.iter().map(|tag| format!("--tag={tag}")));
    for (flag, suffix) in ADJUSTMENTS {
        if flags.contains(flag) {
            arguments.push(format!("{flag}{suffix}"));
        }
    }

    let mut invocation = Invocation { arguments, ..Invocation::default() };
    invocation.add_options(flags, build)?;
    invocation.add_secrets(flags, build)?;
    invocation.add_dockerfile(build);
    invocation.arguments.push(build.context.clone());
    Ok(invocation)
}

impl Invocation {
    /// Adds the options of `build`. An option that the builder lacks is an error, unless it only tunes the build.
    fn add_options(&mut self, supported_flags: &BTreeSet<String>, build: &Build) -> Result<(), Failure> {
        for BuildOption { key, flag, value } in &build.options {
            let is_for_tuning = ["cache_to", "shm_size"].contains(key);
            if supported_flags.contains(*flag) {
                self.arguments.push(match value {
                    Some(value) => format!("{flag}={value}"),
                    None => (*flag).to_owned(),
                });
            } else if is_for_tuning {
                self.warnings.push(format!("{key} has no effect with the builder on this machine"));
            } else {
                return Err(unsupported(key));
            }
        }
        Ok(())
    }

    /// Adds the secrets of `build`.
    fn add_secrets(&mut self, supported_flags: &BTreeSet<String>, build: &Build) -> Result<(), Failure> {
        if !build.secrets.is_empty() && !supported_flags.contains("--secret") {
            return Err(unsupported("secrets"));
        }
        for (index, (id, secret)) in build.secrets.iter().enumerate() {
            let source = match secret {
                BuildSecret::File(path) => format!("src={path}"),
                BuildSecret::Variable { name, value: None } => {
                    let why = format!("the variable {name} of the secret {id} is not set");
                    let failure = Failure::refused(Code::InvalidArgument, why);
                    return Err(failure.with_hint("export it, or name a file that sets it with --env-file"));
                }
                // The value goes into the environment, because any user can read a command line.
                BuildSecret::Variable { value: Some(value), .. } => {
                    self.variables.push((format!("SKEP_BUILD_SECRET_{index}"), value.clone()));
                    format!("env=SKEP_BUILD_SECRET_{index}")
                }
            };
            self.arguments.push(format!("--secret={},{}", csv_field(&format!("id={id}")), csv_field(&source)));
        }
        Ok(())
    }

    /// Names the Dockerfile of `build`, unless it is the default one.
    fn add_dockerfile(&mut self, build: &Build) {
        match &build.dockerfile {
            Dockerfile::Default => {}
            Dockerfile::Path(path) => match build.directory() {
                Some(directory) => self.arguments.push(format!("--file={}", directory.join(path).display())),
                None => self.arguments.push(format!("--file={path}")),
            },
            Dockerfile::Inline(text) => {
                self.arguments.push("--file=-".to_owned());
                self.input = Some(text.clone());
            }
        }
    }
}

/// Returns the error for a key of `build` that the builder on this machine does not support.
fn unsupported(key: &str) -> Failure {
    Failure::refused(Code::FailedPrecondition, format!("the builder on this machine does not support {key}"))
        .with_hint(NEEDS_BUILDX)
}

/// Quotes a field of `--secret` if it has a comma or a quote, because the value of that flag is a line of CSV.
fn csv_field(text: &str) -> String {
    if text.contains([',', '"']) { format!("\"{}\"", text.replace('"', "\"\"")) } else { text.to_owned() }
}

/// Returns the long flags that a help text lists.
fn flags_in(help: &str) -> BTreeSet<String> {
    let mut flags = BTreeSet::new();
    for line in help.lines() {
        if !line.trim_start().starts_with('-') {
            continue;
        }
        // The long flag is the first word, or the second if a short flag comes before it, as in `-t, --tag`.
        let mut first_two_words = line.split_whitespace().take(2);
        if let Some(long_flag) = first_two_words.find(|word| word.starts_with("--")) {
            flags.insert(long_flag.to_owned());
        }
    }
    flags
}

/// Returns the name of an image without its tag.
fn repository_of(name: &str) -> &str {
    name.rsplit_once(':').map_or(name, |(repository, _)| repository)
}

/// Returns the text that a terminal would show for `line`. It removes colour codes, and any text that a carriage return
/// overwrites.
fn readable(line: &str) -> String {
    let after_last_return = line.trim_end().rsplit('\r').next().unwrap_or_default();

    // Split the text where an escape sequence begins. Each piece but the first then starts with such a sequence.
    let mut pieces = after_last_return.split("\x1b[");
    let mut text = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        // An escape sequence ends at its first letter.
        if let Some((_, rest)) = piece.split_once(|character: char| character.is_ascii_alphabetic()) {
            text.push_str(rest);
        }
    }
    text.replace('\t', " ").trim_end().to_owned()
}

/// Recognises the builder's warning that a base image cannot run on `platform`, and returns the platform of that base
/// image. Returns `None` for any other line.
///
/// BuildKit warns with its build check `InvalidBaseImagePlatform`, and Podman with a line `WARNING: image platform`.
/// Both finish the build anyway and label the image as `platform`, so this warning is the only sign of the problem.
fn foreign_base(line: &str, platform: &str) -> Option<Platform> {
    let (base, expected) = if line.contains("InvalidBaseImagePlatform") {
        (platform_between(line, "pulled with platform \"", '"')?, platform_between(line, "expected \"", '"')?)
    } else {
        (
            platform_between(line, "WARNING: image platform (", ')')?,
            platform_between(line, "the expected platform (", ')')?,
        )
    };

    // The warning may be about a stage that is built for another platform on purpose, or about a base that runs anyway.
    let is_about_target = expected.baseline() == Platform::parse(platform).baseline();
    let base_runs = expected.rank(&base.baseline()).is_some();
    if is_about_target && !base_runs { Some(base) } else { None }
}

/// Parses the platform that stands in `line` between `opening` and `closing`.
fn platform_between(line: &str, opening: &str, closing: char) -> Option<Platform> {
    let (_, after_opening) = line.split_once(opening)?;
    let (platform, _) = after_opening.split_once(closing)?;
    Some(Platform::parse(platform))
}

/// Returns the line of standard error that says why a command has failed. It prefers a line that begins with `error`,
/// because warnings may come before that line and advice after it.
fn error_line(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr);
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let marked_line = lines.iter().find(|line| line.to_lowercase().starts_with("error"));
    match marked_line.or(lines.first()) {
        Some(line) => format!("{line:.300}"),
        // The command has printed nothing, so its exit status is all that is known.
        None => output.status.to_string(),
    }
}

/// Returns the hint for a build that has failed with this `output`.
fn hint(output: &str, platform: &str, flags: &BTreeSet<String>) -> String {
    let output = output.to_lowercase();
    let runs_on_this_machine = Platform::own().rank(&Platform::parse(platform)).is_some();
    // Docker's legacy builder, which lacks `--secret`, prints one of these texts for a build that needs BuildKit.
    let is_legacy_builder = !flags.contains("--secret");
    let needs_buildkit = output.contains("requires buildkit") || output.contains("does not match");

    if output.contains("exec format error") && !runs_on_this_machine {
        format!(
            "this machine runs no programs for {platform}: {GET_EMULATOR}, or cross-compile in a stage \
             `FROM --platform=$BUILDPLATFORM`; `build.platforms` chooses the platforms"
        )
    } else if is_legacy_builder && needs_buildkit {
        NEEDS_BUILDX.to_owned()
    } else {
        "the builder's output is above; nothing was deployed".to_owned()
    }
}

/// The flags that are added to every build if the builder supports them, as pairs `(flag, suffix)`.
const ADJUSTMENTS: [(&str, &str); 4] = [
    // Load the image into the engine. A builder that runs in a container does not do so by default.
    ("--load", ""),
    // Turn off provenance attestations. They hold the build's timestamps (Docker's manual, "Provenance attestations"),
    // so every build would give the image a new id.
    ("--provenance", "=false"),
    ("--progress", "=plain"),
    // Use Docker's image format. Podman's default is the OCI format, which has no HEALTHCHECK (Red Hat's "Building,
    // running, and managing containers", on health checks in a Containerfile).
    ("--format", "=docker"),
];
const NEEDS_BUILDX: &str =
    "install Docker's buildx plugin (docker-buildx or docker-buildx-plugin), or use --build-with podman";
/// On a Mac the engine runs in a virtual machine, and the emulator must be in there.
const GET_EMULATOR: &str = if cfg!(target_os = "macos") {
    "turn on Rosetta or QEMU in the settings of the engine's virtual machine"
} else {
    "install qemu-user-static"
};
const BUILDKIT: &str = "DOCKER_BUILDKIT";
/// How many of the builder's last lines the error of a build shows.
const KEPT_LINES: usize = 500;
const MAX_LINE_BYTES: u64 = 16 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    const CLASSIC: &str = "Options:\n      --build-arg list  Set --secret values\n  -f, --file string   Name";
    const BUILDX: &str = "  --build-arg stringArray\n --load  Shorthand\n --provenance string\n --secret stringArray";
    const PODMAN: &str = "  --build-arg argument=value\n --format format\n --secret stringArray";

    fn line(help: &str, build: &Build) -> Result<String, String> {
        let rendered = render(&flags_in(help), build, "linux/arm64", &["a:1"]).map_err(|failure| failure.message)?;
        Ok(rendered.arguments.join(" ").replace("build --platform=linux/arm64 --tag=a:1 ", ""))
    }

    #[test]
    fn each_builder_gets_the_flags_that_it_has() {
        let options = vec![BuildOption { key: "args", flag: "--build-arg", value: Some("A=-x".to_owned()) }];
        let dockerfile = Dockerfile::Path("b/File".to_owned());
        let mut build = Build { context: "/src".to_owned(), dockerfile, options, ..Build::default() };
        assert_eq!(line(CLASSIC, &build).unwrap(), "--build-arg=A=-x --file=/src/b/File /src");
        assert_eq!(line(BUILDX, &build).unwrap(), "--load --provenance=false --build-arg=A=-x --file=/src/b/File /src");
        "git@example.com:a.git#v1".clone_into(&mut build.context);
        assert_eq!(
            line(PODMAN, &build).unwrap(),
            "--format=docker --build-arg=A=-x --file=b/File git@example.com:a.git#v1"
        );
    }

    #[test]
    fn the_value_of_a_secret_is_no_argument() {
        let variable = |value| ("a".to_owned(), BuildSecret::Variable { name: "TOKEN".to_owned(), value });
        let secrets =
            [variable(Some(Sensitive(b"hunter2".to_vec()))), ("b".to_owned(), BuildSecret::File("/x,y".to_owned()))];
        let mut build = Build { context: "/src".to_owned(), secrets: secrets.into(), ..Build::default() };
        let expected = "--format=docker --secret=id=a,env=SKEP_BUILD_SECRET_0 --secret=id=b,\"src=/x,y\" /src";
        assert_eq!(line(PODMAN, &build).unwrap(), expected);
        assert!(line(CLASSIC, &build).unwrap_err().ends_with("does not support secrets"));
        build.secrets.extend([variable(None)]);
        assert!(line(PODMAN, &build).unwrap_err().contains("TOKEN of the secret a is not set"));
    }

    #[test]
    fn a_base_that_does_not_run_on_the_platform_is_noticed() {
        for line in [
            r#" - InvalidBaseImagePlatform: Base image a was pulled with platform "BASE", expected "linux/arm64" for"#,
            "WARNING: image platform (BASE) does not match the expected platform (linux/arm64)",
        ] {
            let check = |base: &str| foreign_base(&line.replace("BASE", base), "linux/arm64");
            assert_eq!(check("linux/amd64"), Some(Platform::parse("linux/amd64")));
            assert_eq!(check("linux/arm/v7"), None);
        }
    }

    #[test]
    fn a_file_of_finder_in_the_context_is_noticed_until_it_is_ignored() {
        let context = tempfile::tempdir().unwrap();
        assert!(!has_unignored_finder_file(context.path()));
        std::fs::write(context.path().join(".DS_Store"), "view").unwrap();
        assert!(has_unignored_finder_file(context.path()));
        std::fs::write(context.path().join(".dockerignore"), b"# B\xfcro\n.git\n**/.DS_Store\n").unwrap();
        assert!(!has_unignored_finder_file(context.path()));
    }

    #[test]
    fn an_ignore_file_in_utf16_is_noticed() {
        let context = tempfile::tempdir().unwrap();
        let path = context.path().join(".dockerignore");
        std::fs::write(&path, "\u{feff}.env\r\n").unwrap();
        assert_eq!(ignore_file_in_utf16(context.path()), None);
        std::fs::write(&path, b"\xff\xfe*\0\r\0\n\0").unwrap();
        assert_eq!(ignore_file_in_utf16(context.path()), Some(path));
    }

    #[test]
    fn output_loses_its_colours_and_what_was_overwritten() {
        assert_eq!(readable("10%\r\x1b[91mno\tway\x1b[0m\r\n"), "no way");
    }
}
