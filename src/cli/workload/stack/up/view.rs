//! Shows the progress and the result of the deploy of `skep up`.

use std::cell::RefCell;
use std::rc::Rc;

use serde_json::{Value, json};

use super::UpArgs;
use crate::workload::service::{ports, sites};
use skep_base::types::Kind;
use skep_base::types::api::Filter;
use skep_base::types::workload::https::route;
use skep_base::types::workload::https::status::RouteStatus;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::CommandError;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::outside;
use skep_deploy::command::progress::Board;
use skep_deploy::command::ui::Ui;
use skep_deploy::mounts;
use skep_deploy::observer::Observer;
use skep_deploy::stack::{Action, Change, DeployPlan, MountRow, Stack, Step, Warnings, stack_labels};

/// Shows the deploy of `skep up`. The progress lines (`board`) are on the terminal only while the deploy waits for
/// services. At any other time the deploy can print warnings without disturbing them.
pub struct UpView<'a> {
    args: &'a UpArgs,
    stack: String,
    board: Rc<RefCell<Board>>,
    /// The steps of the deploy, for `--json`. The steps of a rollback are left out.
    steps: Vec<Value>,
    has_changes: bool,
    /// Whether a step has created a service or changed a service's labels. If so, the command ends by waiting for the
    /// entry nodes and for certificates.
    may_change_routes: bool,
    mounts: Vec<MountRow>,
    /// Whether the success of the deploy depends on an unfinished restore.
    pub awaits_dump: bool,
    /// The revision that the stack returns to, once the deploy has failed and its rollback has begun.
    rollback_to: Option<u64>,
    /// The harmless warnings that have not been printed.
    remarks: Vec<String>,
}

impl<'a> UpView<'a> {
    pub fn new(args: &'a UpArgs, stack: &str, board: Board, remarks: Vec<String>) -> Self {
        let stack = stack.to_owned();
        let board = Rc::new(board.into());
        Self {
            args,
            stack,
            board,
            steps: Vec::new(),
            has_changes: false,
            may_change_routes: false,
            mounts: Vec::new(),
            awaits_dump: false,
            rollback_to: None,
            remarks,
        }
    }

    /// Prints the result of the deploy. `deployed` is what `rollout::deploy` has returned. If that is an error, the
    /// caller prints it.
    pub fn finish(
        mut self,
        context: &mut CommandContext,
        stack: &mut Stack,
        images: &[Value],
        deployed: &Result<Option<u64>, CommandError>,
    ) -> Result<(), Failure> {
        if deployed.is_err() {
            self.print_withheld(&context.ui);
        }
        let mut routes = Vec::new();
        if let Ok(revision) = deployed
            && !self.args.dry_run
        {
            self.board.borrow_mut().finish(&self.last_headline(*revision));
            routes = self.announce_addresses(context, stack);
        }

        let urls: Vec<_> = routes.iter().map(|route| &route.url).collect();
        let document = json!({
            "stack": self.stack,
            "revision": deployed.as_ref().ok(),
            "rollback_to": self.rollback_to,
            "images": images,
            "steps": self.steps,
            "urls": urls,
        });
        context.ui.report(&document, mounts::after_steps(&self.mounts, self.args.dry_run))
    }

    /// Returns the headline of a deploy that has succeeded, such as `shop is deployed (revision 3)`.
    fn last_headline(&self, revision: Option<u64>) -> String {
        let state = if self.has_changes { "is deployed" } else { "is up to date" };
        let revision = revision.map(|number| format!(" (revision {number})")).unwrap_or_default();
        // The headline says how many harmless warnings (remarks) were not printed. Otherwise the user would not notice
        // a new Compose key that skep ignores, because such a key changes no spec.
        let remarks = match self.remarks.len() {
            0 => String::new(),
            1 => "; --dry-run shows 1 remark on its files".to_owned(),
            count => format!("; --dry-run shows {count} remarks on its files"),
        };
        format!("{} {state}{revision}{remarks}", self.stack)
    }

    /// Prints the published ports and the URLs of the stack, and returns its routes.
    fn announce_addresses(&self, context: &mut CommandContext, stack: &mut Stack) -> Vec<RouteStatus> {
        let is_quiet = !context.ui.shows_progress(self.args.quiet);
        if !is_quiet {
            for spec in stack.specs_mut() {
                if let Some(line) = ports::describe(context, spec) {
                    context.ui.note(&line);
                }
            }
        }
        if !stack.specs_mut().any(|spec| route::is_routed(&spec.annotations.labels)) {
            return Vec::new();
        }
        let filter = Filter { labels: stack_labels(Some(&self.stack)), ..Filter::default() };
        let routes = sites::announce(context, &filter, self.may_change_routes, is_quiet);
        if let Some(unreached) = outside::call_entry_node(context, &filter) {
            unreached.warn(&context.ui);
        }
        routes
    }

    /// Prints the harmless warnings. They are held back to keep the output short when a deploy changes nothing.
    fn print_withheld(&mut self, ui: &Ui) {
        for remark in self.remarks.drain(..) {
            ui.warn(&remark);
        }
    }

    /// Returns whether `step` gets a line of text. A dry run prints every step. A real deploy prints the steps that
    /// change something, unless it is quiet.
    fn prints_line_for(&self, step: &Step) -> bool {
        if self.args.dry_run {
            return true;
        }
        !self.args.quiet && step.action() != Action::Keep
    }

    /// Sets the headline for the deploy or for its rollback.
    fn begin(&self) {
        let headline = match self.rollback_to {
            Some(number) => format!("rolling {} back to revision {number}", self.stack),
            None => format!("deploying {}", self.stack),
        };
        self.board.borrow_mut().begin(&headline);
        self.board.borrow_mut().clear();
    }
}

impl Observer for UpView<'_> {
    fn take_remarks(&mut self, warnings: &mut Warnings) {
        self.remarks.extend(warnings.take_remarks());
    }

    fn planned(&mut self, context: &mut CommandContext, plan: &DeployPlan) {
        self.awaits_dump = plan.awaits_dump;
        self.mounts.clone_from(&plan.storage.rows);
        self.has_changes = plan.steps.iter().any(|step| step.action() != Action::Keep);
        // A deploy that changes nothing keeps its output short. Any other prints what was held back so far.
        if self.has_changes || self.args.dry_run || context.ui.pick(true, self.args.verbose) {
            self.print_withheld(&context.ui);
        }
        if self.has_changes && !self.args.dry_run {
            self.begin();
        }
    }

    fn step(&mut self, context: &mut CommandContext, step: &Step) -> Result<(), Failure> {
        if affects_routes(step) {
            self.may_change_routes = true;
        }
        let is_rollback = self.rollback_to.is_some();
        if !is_rollback {
            self.steps.push(step_document(step));
        }

        let removes_service = step.kind == Kind::Service && step.action() == Action::Remove;
        if removes_service && !self.args.dry_run {
            self.board.borrow_mut().set(&step.name, "removed", false);
            self.board.borrow_mut().clear();
        }

        if !self.prints_line_for(step) {
            return Ok(());
        }
        context.ui.print(step_line(step))
    }

    fn board(&self) -> Option<Rc<RefCell<Board>>> {
        Some(self.board.clone())
    }

    fn failed(&mut self, service: &str) {
        let mut board = self.board.borrow_mut();
        board.report(&[service], "has failed");
        board.clear();
    }

    fn left_alone(&mut self, service: &str) {
        let mut board = self.board.borrow_mut();
        board.set(service, "unchanged", false);
        board.clear();
    }

    fn rolling_back(&mut self, to: u64) {
        self.rollback_to = Some(to);
        self.begin();
    }
}

/// Returns whether `step` creates a service or changes a service's labels, which define its routes.
fn affects_routes(step: &Step) -> bool {
    let creates_service = step.kind == Kind::Service && step.action() == Action::Create;
    let changes_labels =
        step.changes.iter().any(|change| matches!(change, Change::Field(field) if field == "service_labels"));
    creates_service || changes_labels
}

/// Returns the object that `--json` prints for a step.
fn step_document(step: &Step) -> Value {
    json!({
        "action": step.action().name(),
        "kind": step.kind.name(),
        "name": step.name,
        "changes": step.changes,
        "job": step.job,
        "replaces_tasks": step.replaces_tasks,
        "has_gap": step.gap.is_some(),
    })
}

/// Returns the line of text for a step: its action, its object, the changed fields, and the effect on the tasks.
fn step_line(step: &Step) -> String {
    let mut line = format!("{:6} {:7} {}", step.action().name(), step.kind.name(), step.name);
    if !step.changes.is_empty() {
        line += &format!(": {}", step.changes.join(", "));
    }
    if let Some(job) = &step.job {
        line += &format!(" ({job})");
    } else if let Some(gap_cause) = step.gap {
        line += &format!(" (replaces tasks, with a gap: {})", gap_cause.text());
    } else if step.replaces_tasks {
        line += " (replaces tasks)";
    }
    line
}
