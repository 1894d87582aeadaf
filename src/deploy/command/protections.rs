//! Shows what a change takes away, and has it confirmed with one question.
//!
//! A script must confirm a risk to data as a person does. Of some other changes, such as dropping a host, it is only
//! warned, unless an admin has protected the stack. [`who_confirms`] has the rule for each kind of loss.

use super::context::CommandContext;
use super::error::cannot;
use super::exit::Failure;
use super::ui::Ui;
use crate::stack::{Loss, LossKind, NAMESPACE_LABEL, name_list};
use skep_base::types::object::ServiceSpec;
use skep_base::types::workload::one_off::is_run_only;
use skep_base::types::workload::protected::ProtectedStack;
use skep_base::types::{Code, Status};
use skep_transport::client::ClientError;

/// How far the command line has agreed to the losses.
#[derive(Clone, Copy)]
pub enum Consent<'a> {
    /// Nobody is asked, as with `--yes` or in a dry run.
    Given,
    /// The hint tells a script how to make the change on purpose. If it is empty, the kind of the loss gives one.
    Missing { hint: &'a str },
    /// The stack is protected, and the command has no `--yes`.
    Required,
}

impl<'a> Consent<'a> {
    /// Returns the consent to a change of `stack`, or of a service outside any stack. `otherwise` applies if the command
    /// has no `--yes`, and the stack is not protected.
    pub fn of(
        context: &mut CommandContext,
        stack: Option<&str>,
        assumes_yes: bool,
        otherwise: Consent<'a>,
    ) -> Result<Self, ClientError> {
        match stack {
            _ if assumes_yes => Ok(Self::Given),
            Some(stack) if is_protected(context, stack)? => Ok(Self::Required),
            _ => Ok(otherwise),
        }
    }
}

/// Returns the names of the protected stacks that the user may see.
pub fn protected_stacks(context: &mut CommandContext) -> Result<Vec<String>, ClientError> {
    let records = context.client.records::<ProtectedStack>("", context.stale, context.timeout)?;
    Ok(records.into_iter().map(|record| record.value.stack).collect())
}

pub fn is_protected(context: &mut CommandContext, stack: &str) -> Result<bool, ClientError> {
    Ok(protected_stacks(context)?.iter().any(|name| name == stack))
}

/// Asks before a command does `verb` to services of the `protected` stacks. A tool of `skep service run` is exempt.
pub fn confirm_services(ui: &Ui, verb: &str, services: &[ServiceSpec], protected: &[String]) -> Result<(), Failure> {
    for stack in protected {
        let is_guarded =
            |spec: &&ServiceSpec| spec.annotations.labels.get(NAMESPACE_LABEL) == Some(stack) && !is_run_only(spec);
        let names = name_list(services.iter().filter(is_guarded).map(|spec| &spec.annotations.name));
        let question = format!("The stack {stack} is protected. Do you want to {verb} {names}?");
        if !names.is_empty() && ui.confirm(&question, false).is_err() {
            let why = format!("the stack {stack} is protected, and this was not confirmed");
            let refusal = Failure::refused(Code::FailedPrecondition, why);
            return Err(cannot(verb, &names)(refusal.with_hint("if you mean this stack, add --yes")));
        }
    }
    Ok(())
}

/// Warns of the losses, and returns whether the command may go on. `question` is put to a person.
pub fn confirm_losses(ui: &Ui, losses: &[Loss], question: &str, consent: Consent<'_>) -> Result<(), Status> {
    let is_person = ui.has_person();
    let to_confirm: Vec<&Loss> = losses.iter().filter(|loss| needs_answer(loss.kind, consent)).collect();
    let Some(first) = to_confirm.first() else {
        warn_of(ui, losses, matches!(consent, Consent::Missing { .. }));
        return Ok(());
    };

    // Released scripts may pipe `yes` to the question about data. No other question reads a script's input.
    if is_person || to_confirm.iter().all(|loss| loss.kind == LossKind::Data) {
        warn_of(ui, losses, false);
        let leaves_data = losses.iter().any(|loss| loss.kind == LossKind::Data);
        let note = if leaves_data { "No data is copied, and no pinned data is deleted. " } else { "" };
        if ui.confirm(format!("{note}{question}"), false).is_ok() {
            return Ok(());
        }
    }
    let hint = match consent {
        Consent::Missing { hint } if !hint.is_empty() => hint,
        _ => hint_for(first.kind),
    };
    let preface = if matches!(consent, Consent::Required) { "the stack is protected, and " } else { "" };
    let why = format!("{preface}it was not confirmed that {}", describe(losses.iter()));
    Err(Status::new(Code::FailedPrecondition, why).with_hint(hint))
}

/// Says who must confirm a loss.
enum Confirmer {
    Everybody,
    EverybodyIfProtected,
    Nobody,
}

const fn who_confirms(kind: LossKind) -> Confirmer {
    match kind {
        LossKind::Data
        | LossKind::Protection
        | LossKind::MissingEnvFile
        | LossKind::OtherEnvFile
        | LossKind::Variable
        | LossKind::Secret => Confirmer::Everybody,
        LossKind::Setting => Confirmer::EverybodyIfProtected,
        LossKind::Route => Confirmer::Nobody,
    }
}

const fn needs_answer(kind: LossKind, consent: Consent<'_>) -> bool {
    match (who_confirms(kind), consent) {
        (Confirmer::Nobody, _) | (_, Consent::Given) => false,
        (_, Consent::Required) | (Confirmer::Everybody, _) => true,
        (Confirmer::EverybodyIfProtected, _) => false,
    }
}

/// Prints a warning for each loss. The losses that only a protected stack asks about share one warning.
fn warn_of(ui: &Ui, losses: &[Loss], suggests_protection: bool) {
    let mut settings = Vec::new();
    for loss in losses {
        match loss.kind {
            LossKind::Setting => settings.push(loss),
            LossKind::Protection => ui.warn(&format!("with this change, {}", loss.text)),
            _ => ui.warn(&loss.text),
        }
    }
    if !settings.is_empty() {
        let advice = if suggests_protection { "; after `skep stack protect`, such a deploy asks first" } else { "" };
        ui.warn(&format!("{}{advice}", describe(settings.into_iter())));
    }
}

fn describe<'a>(losses: impl Iterator<Item = &'a Loss>) -> String {
    losses.map(|loss| loss.text.as_str()).collect::<Vec<_>>().join("; ")
}

const fn hint_for(kind: LossKind) -> &'static str {
    match kind {
        LossKind::Data => "if that is what you want, add --yes; to stay with the former source, write it in the file",
        LossKind::Protection => "keep that option in its route; to drop it, add --yes",
        LossKind::MissingEnvFile => {
            "bring that file, name it with --env-file, or keep the values with `skep env`; to go without them, add --yes"
        }
        LossKind::Variable => {
            "set it again, or keep it with `skep env set`; if it is optional, write `${NAME:-}`; to go without it, add --yes"
        }
        LossKind::Secret => {
            "give the project the secret's present data, or declare it with `external: true` and its `name`; to replace it, add --yes"
        }
        LossKind::OtherEnvFile => {
            "if you mean another stack, name it, as in `skep up STACK`; to change this one, add --yes"
        }
        LossKind::Setting | LossKind::Route => "if that is what you want, add --yes",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_loss_is_confirmed_always_or_only_in_a_protected_stack() {
        for (kind, expected) in [
            (LossKind::Data, [true, true]),
            (LossKind::Protection, [true, true]),
            (LossKind::MissingEnvFile, [true, true]),
            (LossKind::OtherEnvFile, [true, true]),
            (LossKind::Variable, [true, true]),
            (LossKind::Secret, [true, true]),
            (LossKind::Setting, [false, true]),
            (LossKind::Route, [false, false]),
        ] {
            let consents = [Consent::Missing { hint: "" }, Consent::Required];
            assert_eq!(consents.map(|consent| needs_answer(kind, consent)), expected, "{kind:?}");
            assert!(!needs_answer(kind, Consent::Given));
        }
    }
}
