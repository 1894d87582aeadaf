//! The commands that pass a stream, such as a dump, to restic or from it through a pipe.

use std::io::{self, Read, Write};
use std::sync::atomic::Ordering::SeqCst;

use super::{
    OnProgress, Repository, SnapshotOptions, Summary, backup_call, checked_id, checked_root, report, summary, words,
};
use crate::restic::faults::FaultError;
use crate::restic::run::{Activity, Call, PipeThread, cannot_run};
use skep_base::sys::error::describe;
use skep_base::types::workload::backup::repository::GoodCopy;
use skep_base::types::workload::backup::{Cause, Fault};

impl Repository<'_> {
    /// Saves `input` as a file with this name. No snapshot is made if the input is empty or ends with an error.
    ///
    /// If a read of `input` fails with a [`FaultError`], the fault inside it is returned. Reads of `input` must not
    /// keep blocking after the job is cancelled.
    pub fn backup_from(
        &self,
        name: &str,
        input: impl Read + Send,
        options: &SnapshotOptions,
        progress: OnProgress<'_>,
    ) -> Result<Summary, Fault> {
        self.feed(backup_call(options), name, input, progress)
    }

    /// Writes the contents of a copy that is a single file, such as a dump, to `output`. After an error, `output` may
    /// hold an incomplete file. Writes to `output` must not keep blocking after the job is cancelled.
    pub fn dump(&self, copy: &GoodCopy, output: impl Write + Send, progress: OnProgress<'_>) -> Result<(), Fault> {
        let path = format!("/{}", checked_root(copy)?);
        let arguments = words(&["dump", checked_id(&copy.snapshot)?, &path]);
        let mut report = |activity: &Activity| progress(activity.written_bytes.min(copy.size_bytes), copy.size_bytes);

        // This thread runs restic, which writes into a pipe. A second thread copies from the pipe to `output`.
        let (reader, writer) = io::pipe().map_err(cannot_run)?;
        let pipe_thread = &PipeThread::default();
        let copy_output = move || copy_from_restic(reader, output, pipe_thread);
        let run_restic = move || {
            let call = Call { arguments, output: Some(&writer), pipe_thread: Some(pipe_thread), ..Call::default() };
            self.read(call, &mut report)
        };
        let (copy_result, restic_result) = run_concurrently(copy_output, run_restic)?;

        // Report an error of `output` first, because such an error also stops restic.
        copy_result.map_err(|error| fault_of(error, "cannot pass the backup on"))?;
        restic_result?;
        Ok(())
    }

    /// Runs a backup that passes `input` to restic's standard input.
    ///
    /// When its input ends, restic saves whatever it has received, because it cannot tell whether the input is complete
    /// (restic's `doc/040_backup.rst`, "Reading data from stdin"). So if reading `input` fails, the pipe is kept open
    /// until restic has been stopped.
    pub(super) fn feed(
        &self,
        mut call: Call<'_>,
        name: &str,
        input: impl Read + Send,
        progress: OnProgress<'_>,
    ) -> Result<Summary, Fault> {
        call.arguments.extend(words(&["--stdin", &format!("--stdin-filename={name}")]));

        // This thread runs restic, which reads from a pipe. A second thread copies `input` into the pipe.
        let (reader, writer) = io::pipe().map_err(cannot_run)?;
        let pipe_thread = &PipeThread::default();
        let copy_input = move || copy_to_restic(input, writer, pipe_thread);
        let run_restic = move || {
            let call = Call { input: Some(&reader), pipe_thread: Some(pipe_thread), ..call };
            let restic_result = self.succeed(&call, &mut |activity| report(activity, progress));
            let input_failed_first = pipe_thread.has_failed.load(SeqCst);
            (restic_result, input_failed_first)
        };
        let (copy_result, (restic_result, input_failed_first)) = run_concurrently(copy_input, run_restic)?;

        // Report the input's fault, unless restic had already failed before the input did.
        let restic_failed_first = restic_result.is_err() && !input_failed_first;
        if let Err(input_failure) = copy_result
            && !restic_failed_first
        {
            return Err(input_failure.fault);
        }
        let ended = restic_result?;
        summary(&ended, name)
    }
}

/// Copies restic's standard output from `pipe` to `output`, until restic has ended.
fn copy_from_restic(mut pipe: io::PipeReader, mut output: impl Write, pipe_thread: &PipeThread) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let byte_count = read_some(&mut pipe, &mut buffer)?;
        if byte_count == 0 {
            return output.flush();
        }
        pipe_thread.has_data.store(true, SeqCst);

        let write_result = without_stall_detection(pipe_thread, || output.write_all(&buffer[..byte_count]));
        if let Err(write_error) = write_result {
            // This flag stops restic.
            pipe_thread.has_failed.store(true, SeqCst);
            // Read and discard restic's remaining output. Closing the pipe would kill restic before it has removed its
            // lock.
            io::copy(&mut pipe, &mut io::sink())?;
            return Err(write_error);
        }
    }
}

/// Why the input of a backup could not be read.
struct InputFailure {
    fault: Fault,
    /// restic's standard input. It must stay open until restic has been stopped, or restic would save a partial input.
    _open_pipe: io::PipeWriter,
}

/// Copies `input` into `pipe`, which is restic's standard input. Fails if `input` is empty or cannot be read.
fn copy_to_restic(
    mut input: impl Read,
    mut pipe: io::PipeWriter,
    pipe_thread: &PipeThread,
) -> Result<(), InputFailure> {
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut has_copied_bytes = false;
    let fault = loop {
        let byte_count = match without_stall_detection(pipe_thread, || read_some(&mut input, &mut buffer)) {
            Ok(0) if has_copied_bytes => return Ok(()),
            Ok(0) => break Fault::new(Cause::DumpFailed, "the dump is empty"),
            Ok(byte_count) => byte_count,
            Err(error) => break fault_of(error, "cannot read the dump"),
        };
        if pipe.write_all(&buffer[..byte_count]).is_err() {
            // A failed write means that restic has ended. The caller reports restic's own error.
            return Ok(());
        }
        has_copied_bytes = true;
    };
    // This flag stops restic.
    pipe_thread.has_failed.store(true, SeqCst);
    Err(InputFailure { fault, _open_pipe: pipe })
}

/// Runs `background` on a new thread, while the calling thread runs `foreground`. Returns both results.
fn run_concurrently<A: Send, B>(
    background: impl FnOnce() -> A + Send,
    foreground: impl FnOnce() -> B,
) -> Result<(A, B), Fault> {
    std::thread::scope(|scope| {
        let builder = std::thread::Builder::new().name("restic-pipe".to_owned());
        let thread = builder.spawn_scoped(scope, background).map_err(cannot_run)?;
        let foreground_result = foreground();
        let background_result = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        Ok((background_result, foreground_result))
    })
}

/// Runs `work` with `is_awaited` set. While that flag is set, restic is not treated as stalled, because it may just be
/// waiting for `work`.
fn without_stall_detection<T>(pipe_thread: &PipeThread, work: impl FnOnce() -> T) -> T {
    pipe_thread.is_awaited.store(true, SeqCst);
    let result = work();
    pipe_thread.is_awaited.store(false, SeqCst);
    result
}

/// Reads once, and repeats the read if a signal has interrupted it.
fn read_some(input: &mut impl Read, buffer: &mut [u8]) -> io::Result<usize> {
    loop {
        match input.read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

/// Returns the fault that an I/O error wraps, or else a new fault that describes the error.
fn fault_of(error: io::Error, attempt: &str) -> Fault {
    let cause = if error.kind() == io::ErrorKind::StorageFull { Cause::DiskFull } else { Cause::DumpFailed };
    match error.downcast::<FaultError>() {
        Ok(FaultError(fault)) => fault,
        Err(error) => Fault::new(cause, format!("{attempt}: {}", describe(&error))),
    }
}

const BUFFER_BYTES: usize = 1 << 16;
