//! Tells which step of a child has failed before its `exec`.

use std::io;

use super::Environment;
use skep_base::sys::error::describe;

/// The child can report only one number, so the step that failed goes in the bits above the error number.
#[derive(Clone, Copy)]
pub enum Step {
    Session = 1,
    Record,
    Cgroup,
    OomScore,
    Limits,
    User,
    Directory,
    Namespace,
}

pub fn failed(step: Step) -> impl Fn(rustix::io::Errno) -> io::Error {
    move |errno| io::Error::from_raw_os_error(((step as i32) << STEP_SHIFT) | errno.raw_os_error())
}

pub fn explain(error: &io::Error, program: &str, environment: &Environment) -> io::Error {
    let Some(number) = error.raw_os_error() else {
        return io::Error::other(format!("cannot run {program:?}: {error}"));
    };
    let cause = io::Error::from_raw_os_error(number & ((1 << STEP_SHIFT) - 1));
    let uid = environment.credentials.uid;
    let steps = [
        (Step::Session, "start a session".to_owned()),
        (Step::Record, "write its pid to the data directory".to_owned()),
        (Step::Cgroup, "enter the cgroup".to_owned()),
        (Step::Namespace, "enter the network namespace".to_owned()),
        (Step::OomScore, format!("set oom_score_adj to {}", environment.oom_score_adj)),
        (Step::Limits, "set the ulimits".to_owned()),
        (Step::User, format!("change to uid {uid}")),
        (Step::Directory, format!("enter the working directory {:?} as uid {uid}", environment.dir)),
    ];
    let why = match (steps.iter().find(|(step, _)| *step as i32 == number >> STEP_SHIFT), cause.kind()) {
        (Some((_, attempt)), _) => format!("cannot {attempt}: {}", describe(&cause)),
        (None, io::ErrorKind::NotFound) if !program.contains('/') => {
            format!("cannot run {program:?}: command not found in PATH")
        }
        (None, io::ErrorKind::PermissionDenied) => format!("cannot run {program:?} as uid {uid}: {}", describe(&cause)),
        (None, _) => format!("cannot run {program:?}: {}", describe(&cause)),
    };
    io::Error::other(why)
}

const STEP_SHIFT: u32 = 16;
