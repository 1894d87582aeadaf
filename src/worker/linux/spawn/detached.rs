//! A child that executes its program while the shim goes on.

use std::ffi::c_char;
use std::fs::File;
use std::io::{self, PipeReader};
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::process::Stdio;

use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};

use super::steps::explain;
use super::{Environment, Setup};
use crate::linux::procfs;

/// What a child needs to execute its program by itself. `Command::spawn` would wait for that `exec`, and would have the child
/// copy and close every descriptor of every other task.
pub(super) struct Detached {
    stdio: [OwnedFd; 3],
    report: OwnedFd,
    /// Readable once the child has a table of descriptors of its own.
    has_unshared: OwnedFd,
    /// An older kernel may leave blocks of a shortened table marked as full (CVE-2024-45025), and the task without their numbers.
    may_truncate: bool,
    /// Sorted. All others are closed, or a child that hangs would keep the shim's lock and connections.
    kept: Vec<u32>,
    argv: Strings,
    variables: Strings,
}

/// The descriptors that a new child uses while it shares the shim's table. Dropping the loan waits until the child has a table
/// of its own, and then closes them. The child cannot be seen to have executed its program before that.
pub struct Loan {
    detached: Detached,
    _setup: Setup,
    /// Readable once the child has ended.
    has_ended: OwnedFd,
}

impl Drop for Loan {
    fn drop(&mut self) {
        let mut events = [&self.detached.has_unshared, &self.has_ended].map(|it| PollFd::new(it, PollFlags::IN));
        while poll(&mut events, None).is_err() {}
    }
}

/// An array of C strings that ends in a null pointer.
struct Strings {
    /// All strings, each with its NUL byte. The first string is at the start.
    bytes: Vec<u8>,
    addresses: Vec<usize>,
}

impl Strings {
    /// Each string is given as parts, which are joined.
    fn new<const PARTS: usize>(strings: &[[&str; PARTS]]) -> io::Result<Self> {
        let text_bytes: usize = strings.as_flattened().iter().map(|part| part.len()).sum();
        let mut bytes = Vec::with_capacity(text_bytes + strings.len());
        let mut offsets = Vec::with_capacity(strings.len());
        for parts in strings {
            offsets.push(bytes.len());
            for part in parts {
                if part.contains('\0') {
                    let message = "an argument or a variable contains a NUL byte";
                    return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
                }
                bytes.extend_from_slice(part.as_bytes());
            }
            bytes.push(0);
        }
        let start = bytes.as_ptr().expose_provenance();
        let addresses = offsets.iter().map(|offset| start + offset).chain([0]).collect();
        Ok(Self { bytes, addresses })
    }
}

impl Detached {
    /// Also returns the parent's end of the report. `argv` is not empty.
    pub fn new(
        argv: &[String],
        environment: &Environment,
        [stdout, stderr]: [OwnedFd; 2],
        needed: &[File],
    ) -> io::Result<(PipeReader, Self)> {
        let (reader, writer) = io::pipe()?;
        rustix::io::ioctl_fionbio(&reader, true)?;
        let kept = needed.iter().map(File::as_raw_fd).chain([writer.as_raw_fd()]);
        let mut kept: Vec<_> = kept.map(i32::cast_unsigned).collect();
        kept.sort_unstable();
        let argv: Vec<_> = argv.iter().map(|word| [word.as_str()]).collect();
        let variables = environment.variables.iter().map(|(name, value)| [name.as_str(), "=", value.as_str()]);
        let variables: Vec<_> = variables.collect();
        let detached = Self {
            stdio: [File::open("/dev/null")?.into(), stdout, stderr],
            report: writer.into(),
            has_unshared: eventfd(0, EventfdFlags::CLOEXEC)?,
            may_truncate: procfs::kernel_version() >= (6, 11),
            kept,
            argv: Strings::new(&argv)?,
            variables: Strings::new(&variables)?,
        };
        Ok((reader, detached))
    }

    /// Starts the child, and returns its pid. On a kernel that cannot lend descriptors, it waits for the child's `exec`.
    pub fn start(self, argv: &[String], environment: &Environment, setup: Setup) -> io::Result<(i32, Option<Loan>)> {
        match self.fork(&setup) {
            Ok(Some((pid, has_ended))) => Ok((pid, Some(Loan { detached: self, _setup: setup, has_ended }))),
            Ok(None) => Ok((super::start(argv, environment, setup, self.stdio.map(Stdio::from))?, None)),
            Err(error) => Err(explain(&error, &argv[0], environment)),
        }
    }

    /// Returns the pid and a pidfd of a child that shares this process's descriptors. `None` if the kernel cannot do that.
    fn fork(&self, setup: &Setup) -> io::Result<Option<(i32, OwnedFd)>> {
        // SAFETY: no descriptor has that number.
        if unsafe { close_range(u32::MAX, u32::MAX, 0) }.is_err() {
            return Ok(None);
        }
        // `CLONE_VM` would save a fifth of a start. But the shim would share its memory and its `oom_score_adj` with a
        // child that has changed its user, and that may hang before its `exec`.
        let flags = libc::c_long::from(libc::CLONE_FILES | libc::CLONE_PIDFD | libc::SIGCHLD);
        let mut pidfd = -1;
        // SAFETY: the child gets a copy of the memory, as with `fork`, and neither allocates nor locks. While it shares the
        // descriptors, it uses only those of `self` and `setup`, which `start` keeps open in a `Loan`.
        let pid = unsafe { libc::syscall(libc::SYS_clone, flags, 0_usize, &raw mut pidfd, 0_usize, 0_usize) };
        if pid == 0 {
            self.run(setup);
        } else if pid < 0 {
            // An emulator may lack the flags.
            let error = io::Error::last_os_error();
            return if error.raw_os_error() == Some(libc::EINVAL) { Ok(None) } else { Err(error) };
        }
        // SAFETY: the kernel has just opened the descriptor.
        let has_ended = unsafe { OwnedFd::from_raw_fd(pidfd) };
        Ok(Some((pid as i32, has_ended)))
    }

    /// Only for the child.
    fn run(&self, setup: &Setup) -> ! {
        unsafe extern "C" {
            static mut environ: *const *const c_char;
        }
        let prepared = setup.begin_session().and_then(|()| self.take_descriptors()).and_then(|()| setup.become_task());
        let error = prepared.err().unwrap_or_else(|| {
            // SAFETY: the child has one thread. Both arrays end in a null pointer, and outlive the call with their strings.
            unsafe {
                environ = self.variables.addresses.as_ptr().cast();
                libc::execvp(self.argv.bytes.as_ptr().cast(), self.argv.addresses.as_ptr().cast());
            }
            io::Error::last_os_error()
        });
        // The parent may have been replaced.
        let _ = rustix::io::write(&self.report, &error.raw_os_error().unwrap_or(libc::EINVAL).to_ne_bytes());
        // SAFETY: the call takes no pointer, and runs none of the parent's handlers.
        unsafe { libc::_exit(127) }
    }

    /// Only for the child. The kernel copies no descriptor above the last one that it needs (see `budget::set_aside`).
    fn take_descriptors(&self) -> io::Result<()> {
        let own = self.stdio.iter().chain([&self.has_unshared]).map(|it| it.as_raw_fd().cast_unsigned());
        let last = own.chain(self.kept.iter().copied()).max().unwrap_or(0);
        // SAFETY: only the child's new table changes. The child never returns from `run`, so no owner of a descriptor that is
        // closed or replaced here uses or drops it.
        unsafe {
            close_range(if self.may_truncate { last + 1 } else { u32::MAX }, u32::MAX, libc::CLOSE_RANGE_UNSHARE)?;
            rustix::io::write(&self.has_unshared, &1_u64.to_ne_bytes())?;
            for (number, stream) in (0..).zip(&self.stdio) {
                if libc::dup2(stream.as_raw_fd(), number) == -1 {
                    return Err(io::Error::last_os_error());
                }
            }
            let mut first = 3;
            for kept in self.kept.iter().copied().chain([u32::MAX]) {
                if first < kept {
                    close_range(first, kept - 1, 0)?;
                }
                first = first.max(kept.saturating_add(1));
            }
        }
        Ok(())
    }
}

/// It needs Linux 5.9.
///
/// # Safety
///
/// No owner of a descriptor in the range may use or drop it afterwards.
unsafe fn close_range(first: u32, last: u32, flags: u32) -> io::Result<()> {
    // SAFETY: the call takes no pointer.
    match unsafe { libc::syscall(libc::SYS_close_range, first, last, flags) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}
