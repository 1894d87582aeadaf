//! Questions before what cannot be undone.

use std::io::{BufRead, IsTerminal as _, stderr, stdin};

use super::{Form, Text, Ui};
use crate::command::escape::clean;
use crate::command::exit::{Failure, refusal};

impl Ui {
    /// Goes on only if the answer on standard input is `yes`, or if that `is_assumed`. With `--json` a script runs the
    /// command, which is told nothing but the error.
    pub fn confirm(&self, question: impl Into<Text>, is_assumed: bool) -> Result<(), Failure> {
        if is_assumed { Ok(()) } else { self.confirm_from(question.into(), &mut stdin().lock()) }
    }

    /// Asks a question that only a person at a terminal can answer, and that `--yes` does not skip. Fails with `refusal`
    /// if there is no such person, or the answer is not `yes`.
    pub fn confirm_at_terminal(&self, question: impl Into<Text>, refusal: Failure) -> Result<(), Failure> {
        let is_confirmed = self.has_keyboard() && self.confirm(question, false).is_ok();
        if is_confirmed { Ok(()) } else { Err(refusal) }
    }

    /// Offers a step that does no harm, so an empty answer accepts it. Only a person is asked.
    pub fn offer(&self, question: impl Into<Text>) -> bool {
        if !self.has_person() {
            return false;
        }
        let answer = self.ask(question.into(), &mut stdin().lock());
        answer.is_some_and(|answer| ["", "y", "yes"].contains(&answer.to_ascii_lowercase().as_str()))
    }

    /// Prints `prompt`, and leaves the cursor behind it. The caller reads the answer.
    pub fn prompt(&self, prompt: &str) {
        self.error_bytes(clean(prompt).as_bytes());
    }

    /// Returns whether a person at a terminal can see a question and answer it.
    pub fn has_person(&self) -> bool {
        self.has_keyboard() && stderr().is_terminal()
    }

    /// Returns whether an answer would be typed at a terminal, wherever the question goes.
    pub fn has_keyboard(&self) -> bool {
        self.form == Form::Text && stdin().is_terminal()
    }

    pub(super) fn confirm_from(&self, mut question: Text, input: &mut dyn BufRead) -> Result<(), Failure> {
        if self.form == Form::Json {
            let hint = "run the command without --json to confirm, or add --yes";
            return Err(refusal("this cannot be undone; nothing was changed", hint));
        }
        self.announce();
        question.line("Type `yes` to continue:");
        match self.ask(question, input).as_deref() {
            Some("yes") => Ok(()),
            _ => Err(refusal("the answer was not `yes`; nothing was changed", "answer `yes`, or add --yes")),
        }
    }

    /// Returns the answer without the spaces around it. The end of the input is no answer.
    fn ask(&self, question: Text, input: &mut dyn BufRead) -> Option<String> {
        let _pause = self.pause();
        self.tell(question);
        let mut answer = String::new();
        let length = input.read_line(&mut answer).ok()?;
        (length > 0).then(|| answer.trim().to_owned())
    }
}
