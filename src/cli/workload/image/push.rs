//! `skep image push`: reads the images, sends the blobs that the managers lack, and then writes the names.

use std::fs::File;
use std::io::{self, IsTerminal as _, stdin};
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::json;

use skep_base::image::reference::Reference;
use skep_base::image::saved::{Saved, SavedImage};
use skep_base::sys::error::describe;
use skep_base::types::Code;
use skep_base::types::api::Filter;
use skep_base::types::size::binary_size;
use skep_base::types::workload::pushed::{self, Version};
use skep_base::types::workload::wire::WorkloadWrite;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::{cannot, repeatable};
use skep_deploy::command::exit::Failure;
use skep_deploy::command::progress::Progress;
use skep_deploy::images::upload::{offer, send};
use skep_manager::images::names::check_name;

pub fn run(context: &mut CommandContext, source: &Path, name: Option<&str>, is_quiet: bool) -> Result<(), Failure> {
    let shown = if source == Path::new("-") { "standard input".into() } else { source.to_string_lossy() };
    let mut progress = Progress::new(&context.ui, is_quiet);
    let mut read = || {
        name.map(check_name).transpose()?;
        let mut saved =
            open(source, |bytes| progress.show(&format!("reading {shown}: {}", binary_size(bytes)), Vec::new))?;
        // Podman would name it `localhost/NAME`.
        let name = name.or(engine_name(source).filter(|name| !is_image_id(name)));
        let images = named(saved.images().map_err(unreadable)?, name)?;
        Ok((saved, images))
    };
    let read: Result<_, Failure> = read();
    progress.clear();
    let (saved, images) = read.map_err(cannot("push", &shown))?;
    let mut rows = Vec::new();
    for warning in &saved.warnings {
        context.ui.warn(warning);
    }
    for SavedImage { names, version } in images {
        let pushed = push(context, &saved, &names, &version, &mut progress);
        progress.clear();
        let sent_bytes = pushed.map_err(cannot("push", &names[0]))?;
        let size_bytes: u64 = version.blobs.iter().map(|blob| blob.size).sum();
        progress.note(&format!("{}: sent {} of {}", names[0], binary_size(sent_bytes), binary_size(size_bytes)));
        for name in names {
            context.ui.print(format!("{name}@{}", version.digest))?;
            rows.push(
                json!({ "name": name, "digest": version.digest, "size_bytes": size_bytes, "sent_bytes": sent_bytes }),
            );
        }
    }
    context.ui.print_json(&rows.into())
}

/// Returns how many bytes were sent.
fn push(
    context: &mut CommandContext,
    saved: &Saved,
    names: &[String],
    version: &Version,
    progress: &mut Progress,
) -> Result<u64, Failure> {
    let (stream, missing) = offer(context, version)?;
    let show = |text| progress.show(&format!("{}: {text}", names[0]), Vec::new);
    let sent_bytes = send(&stream, saved, version, &missing, show)?;
    progress.clear();
    let known = context.client.find_images(names.to_vec(), context.timeout)?;
    for (name, known) in names.iter().zip(known) {
        let write = WorkloadWrite::PutImage { name: name.clone(), version: version.clone() };
        context.client.write_workload(write, None, context.timeout).map_err(repeatable)?;
        if known.is_none() {
            warn_of_shadowed(context, name)?;
        }
    }
    // Only now, because the managers keep the blobs while it is open.
    drop(stream);
    Ok(sent_bytes)
}

/// A pushed name is looked up before any registry, also for the services that had it from one.
fn warn_of_shadowed(context: &mut CommandContext, name: &str) -> Result<(), Failure> {
    let services =
        context.client.services(&Filter::default(), false, context.timeout)?.into_iter().map(|it| it.service.spec);
    let has_name = |image: &str| pushed::id(image) == pushed::id(name);
    let shadowed = services.filter(|spec| spec.task.container().is_some_and(|it| has_name(&it.image)));
    let shadowed: Vec<_> = shadowed.map(|spec| spec.annotations.name).collect();
    if !shadowed.is_empty() {
        let warning = format!(
            "{name} now means this image and not its registry's, also for the next deploy of {}",
            shadowed.join(", ")
        );
        context.ui.warn(&warning);
    }
    Ok(())
}

fn open(source: &Path, progress: impl FnMut(u64)) -> Result<Saved, Failure> {
    let opened = match source.to_str() {
        Some("-") if stdin().is_terminal() => {
            return Err(Failure::usage("it is a terminal").with_hint("run `docker save IMAGE | skep image push -`"));
        }
        Some("-") => stdin().as_fd().try_clone_to_owned().map(File::from),
        _ if is_layout(source) => return Ok(Saved::layout(source)),
        Some(name) if engine_name(source).is_some() => return save(name, progress),
        _ if source.is_dir() => {
            let why = "the directory has no index.json, and so is no OCI layout";
            return Err(Failure::refused(Code::InvalidArgument, why));
        }
        _ => File::open(source),
    };
    Saved::archive(opened.map_err(|error| Failure::internal(describe(&error)))?, progress).map_err(unreadable)
}

fn is_layout(source: &Path) -> bool {
    ["index.json", "manifest.json"].iter().any(|file| source.join(file).exists())
}

/// The source, if it names an image of the local engine. An image often has the name of its project's directory.
fn engine_name(source: &Path) -> Option<&str> {
    let is_archive = |text: &str| [".tar", ".gz", ".tgz", ".zst"].iter().any(|suffix| text.ends_with(suffix));
    let name = source.to_str().filter(|text| Reference::parse(text).is_ok() && !is_archive(text))?;
    let is_on_disk = is_layout(source) || (!source.is_dir() && source.exists());
    if is_on_disk { None } else { Some(name) }
}

fn is_image_id(name: &str) -> bool {
    name.trim_start_matches("sha256:").bytes().all(|byte| byte.is_ascii_hexdigit()) && name.len() >= 12
}

/// Through the engine's own command, which knows the user's contexts.
fn save(name: &str, progress: impl FnMut(u64)) -> Result<Saved, Failure> {
    // Without a tag, Docker would save them all.
    let has_tag = name.rsplit('/').next().is_some_and(|last| last.contains(':'));
    let name = if is_image_id(name) || has_tag { name.to_owned() } else { format!("{name}:latest") };
    let start = |program| {
        let mut command = Command::new(program);
        command.args(["save", &name]).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().ok().map(|child| (program, child))
    };
    let (program, mut child) = start("docker").or_else(|| start("podman")).ok_or_else(|| {
        Failure::refused(Code::NotFound, "there is no such file, and neither docker nor podman to save such an image")
    })?;
    let archive = child.stdout.take().map(|pipe| File::from(OwnedFd::from(pipe))).expect("it was asked for");
    let saved = Saved::archive(archive, progress);
    let output = child.wait_with_output().map_err(|error| Failure::internal(describe(&error)))?;
    match String::from_utf8_lossy(&output.stderr).lines().rfind(|line| !line.trim().is_empty()) {
        Some(why) if !output.status.success() => Err(Failure::refused(
            Code::NotFound,
            format!("there is no such file, and `{program} save` says: {why:.300}"),
        )),
        _ => saved.map_err(unreadable),
    }
}

/// Each image with at least one valid name.
fn named(mut images: Vec<SavedImage>, name: Option<&str>) -> Result<Vec<SavedImage>, Failure> {
    match (name, &mut images[..]) {
        (Some(name), [image]) => image.names = vec![name.to_owned()],
        (Some(_), several) => {
            return Err(Failure::usage(format!("--name is for one image, and it holds {}", several.len())));
        }
        (None, _) => {}
    }
    for image in &mut images {
        if image.names.is_empty() {
            return Err(Failure::usage("the image has no name").with_hint("give it one with --name NAME[:TAG]"));
        }
        let checked = image.names.iter().map(|name| check_name(name)).collect::<Result<_, _>>();
        image.names = checked.map_err(|status| Failure::from(status).with_hint("give it another name with --name"))?;
    }
    Ok(images)
}

fn unreadable(error: io::Error) -> Failure {
    Failure::refused(Code::InvalidArgument, describe(&error))
}
