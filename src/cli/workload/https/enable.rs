//! `skep https enable`: writes the settings, and waits until the entry nodes follow them.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use super::authority::{self, BindingArgs};
use super::{dns, status};
use skep_base::sys::time::monotonic;
use skep_base::types::workload::https::certificate::PRIVATE_DOMAINS;
use skep_base::types::workload::https::status::{Cause, HttpsStatus, Problem, Severity};
use skep_base::types::workload::https::{Cidr, FloatingIp, HttpsSettings, forwarding_header};
use skep_base::types::{Code, Expect};
use skep_deploy::command::args::boolean;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::cannot;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::parse;
use skep_deploy::command::port_warnings::warn_of_closed_entry;
use skep_deploy::command::steps::milliseconds;
use skep_deploy::command::text::read_as;
use skep_deploy::command::ui::Text;

#[derive(Clone, Debug, Args)]
pub struct EnableArgs {
    /// Your contact address for the certificate authority. Giving it accepts the terms of service. Without this or --accept-terms, only private names and your own certificates work
    #[arg(long, value_name = "ADDRESS")]
    email: Option<String>,
    /// Accept the authority's terms of service without giving an address, which Let's Encrypt does not need
    #[arg(long)]
    accept_terms: bool,
    /// The directory of an ACME server [default: Let's Encrypt]
    #[arg(long, value_name = "URL")]
    acme_url: Option<String>,
    /// A PEM file with the root of the ACME server's own certificate
    #[arg(long, value_name = "FILE")]
    acme_ca: Option<PathBuf>,
    #[command(flatten)]
    binding: BindingArgs,
    /// The entry nodes are those that match, like node.labels.entry==true; may be repeated, and replaces the list [default: the managers]
    #[arg(long, value_name = "CONSTRAINT")]
    constraint: Vec<String>,
    /// An address or a network whose X-Forwarded-For is believed; may be repeated, and replaces the list
    #[arg(long, value_name = "CIDR")]
    trusted_proxy: Vec<Cidr>,
    /// Add an address or a network to the trusted proxies, and keep the others; may be repeated
    #[arg(long, value_name = "CIDR")]
    trusted_proxy_add: Vec<Cidr>,
    /// A further header that the trusted proxies set themselves, such as X-Forwarded-Host; may be repeated, and replaces the list [default: only X-Forwarded-For and X-Forwarded-Proto]
    #[arg(long, value_name = "NAME", value_parser = forwarding_header)]
    trusted_header: Vec<String>,
    /// Expect the PROXY protocol from the trusted proxies; `--proxy-protocol=false` turns this off
    #[arg(long, value_name = "BOOL", value_parser = boolean(), ignore_case = true, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    proxy_protocol: Option<bool>,
    /// Serve this host's certificate if a TLS handshake names no host that has one, as those of some load balancers do; or `self-signed` [default: the handshake fails]
    #[arg(long, value_name = "HOST")]
    default_certificate: Option<String>,
    /// How long a client's connection may be idle, from 1s to 1h; make it longer than that of a load balancer in front [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    idle_timeout: Option<Duration>,
    /// An address that one healthy entry node holds at a time; needs keepalived on each
    #[arg(long, value_name = "ADDRESS")]
    floating_ip: Option<IpAddr>,
    /// A program on each entry node, which runs as root when the node takes the floating address
    #[arg(long, value_name = "PATH")]
    floating_ip_hook: Option<String>,
    /// Take the floating address although another machine answers at it
    #[arg(long, requires = "floating_ip")]
    force: bool,
    #[command(flatten)]
    dns: dns::DnsArgs,
    /// Do not ask before a change of the authority replaces the certificates of sites, or a proxy is no longer trusted
    #[arg(long)]
    yes: bool,
    /// Return a setting to its default; may be repeated
    #[arg(long, value_name = "SETTING", value_delimiter = ',')]
    unset: Vec<Setting>,
    /// Return at once; else the command waits for the entry nodes, for 30s unless --timeout is given
    #[arg(short, long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    detach: Option<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Setting {
    Email,
    AcceptTerms,
    AcmeUrl,
    AcmeCa,
    Eab,
    Constraint,
    TrustedProxy,
    TrustedHeader,
    ProxyProtocol,
    DefaultCertificate,
    IdleTimeout,
    FloatingIp,
    FloatingIpHook,
    Dns,
    Wildcard,
    DnsResolver,
    DnsWait,
}

/// Stores the HTTPS settings, waits for the entry nodes, and prints their state.
pub fn run(context: &mut CommandContext, args: &EnableArgs) -> Ended {
    let dns_change = args.dns.prepare(context, args.unset_dns()).map_err(cannot("enable", "HTTPS"))?;
    let settings = write(context, args).map_err(cannot("enable", "HTTPS"))?;
    if let Some(change) = dns_change {
        change.write(context).map_err(cannot("change", "DNS-01"))?;
    }
    warn_of_closed_entry(context, settings.floating_ip.is_some());
    authority::warn_of_example_address(&context.ui, &settings);
    if !settings.uses_authority() {
        let private = PRIVATE_DOMAINS.join(", .");
        context.ui.warn(&format!(
            "without --email, only names under .{private} and those of `skep cert add` get a certificate"
        ));
    }

    // Wait for the entry nodes, and print their state.
    let awaited = if args.detach == Some(true) {
        Awaited::Nothing
    } else if args.dns.is_given() {
        Awaited::NodesAndWildcards
    } else {
        Awaited::Nodes
    };
    let status = await_nodes(context, awaited)
        .map_err(|failure| failure.with_hint("the settings are stored; see `skep https status`"))?;
    context.ui.report(&status::document(&status, &[]), status::table(&status))?;

    // With `--detach`, no problem makes the command fail. Problems that do not fail the command become warnings.
    // A fault of DNS-01 fails only a command that is about DNS-01.
    let dns_blocker = if args.dns.is_given() { status.dns.as_ref().and_then(dns::blocker) } else { None };
    let blocking_problem = if awaited == Awaited::Nothing { None } else { blocker(&status).or(dns_blocker) };
    for problem in status.all_problems() {
        // With `--detach`, problems that usually end by themselves are not shown.
        let is_premature = awaited == Awaited::Nothing && is_temporary(problem);
        if Some(problem) != blocking_problem && !is_premature {
            context.ui.warn(&problem.sentence());
        }
    }
    if let Some(problem) = blocking_problem {
        // These codes are chosen because the exit code of a refusal would tell scripts that nothing was stored.
        let code = if is_temporary(problem) { Code::DeadlineExceeded } else { Code::Unavailable };
        let then = if Some(problem) == dns_blocker {
            "the settings are stored, and `skep https status` shows when they work"
        } else {
            "the settings are stored, and `skep https status` shows when the nodes serve"
        };
        let hint = if problem.hint.is_empty() { then.to_owned() } else { format!("{}; {then}", problem.hint) };
        return Err(Failure::refused(code, &problem.text).with_hint(hint));
    }
    context.ui.note(format!("Point the DNS records of your sites to {}.", status.dns_target()));
    DONE
}

/// Applies the flags to the stored settings, and writes the result. The settings are written even if they are
/// unchanged, because each write makes the entry nodes send a new report.
fn write(context: &mut CommandContext, args: &EnableArgs) -> Result<HttpsSettings, Failure> {
    let acme_ca = match &args.acme_ca {
        Some(path) => Some(read_as(skep_base::text::pem, path, MAX_CA_BYTES)?.to_string()),
        None => None,
    };
    let stored = context.client.record::<HttpsSettings>(HttpsSettings::KEY, false, context.timeout)?;
    let old_settings = stored.as_ref().map(|stored| stored.value.clone()).unwrap_or_default();

    // Test that a new floating address is free. The test is skipped for a remote swarm, because this machine may be in
    // a different network than the entry nodes.
    #[cfg(node)]
    if let Some(address) = args.floating_ip
        && old_settings.floating_ip.as_ref().is_none_or(|old| old.address != address)
        && !args.force
        && !context.is_remote()
    {
        super::vacancy::check(address)?;
    }

    let mut settings = args.apply(old_settings.clone(), acme_ca)?;
    limit_headers(&old_settings, &mut settings);
    let binding = args.binding.read(&settings)?;
    confirm_distrust(context, &old_settings, &settings, args.yes)?;
    authority::confirm_change(context, &old_settings, &settings, args.yes)?;

    // The binding is stored before the settings, because the leader registers the account as soon as it has them.
    if let Some(binding) = &binding {
        authority::store_binding(context, binding)?;
    }
    match stored {
        Some(stored) => context.client.update_record(stored, |value| value.clone_from(&settings), context.timeout)?,
        None => context.client.put_record(&settings, Some(Expect::Absent), context.timeout)?,
    };
    if let Some(warning) = distrust_warning(&old_settings.trusted_proxies, &settings.trusted_proxies) {
        context.ui.warn(&warning);
    }
    if args.unset.contains(&Setting::Eab) {
        authority::remove_bindings(context, binding.as_ref())?;
    }
    Ok(settings)
}

/// Makes a swarm's first proxy vouch for no further headers. Behind a proxy that is trusted already, a site may depend on them.
fn limit_headers(old: &HttpsSettings, new: &mut HttpsSettings) {
    let gains_first_proxy = old.trusted_proxies.is_empty() && !new.trusted_proxies.is_empty();
    let is_asked_for = new.trusted_headers != old.trusted_headers;
    if gains_first_proxy || is_asked_for {
        new.trusted_headers.get_or_insert_default();
    }
}

/// Asks a person before a proxy is no longer trusted. A script is not asked, because scripts depend on replacing the list.
fn confirm_distrust(
    context: &mut CommandContext,
    old: &HttpsSettings,
    new: &HttpsSettings,
    is_confirmed: bool,
) -> Result<(), Failure> {
    let dropped = distrusted(&old.trusted_proxies, &new.trusted_proxies);
    let is_person = context.ui.has_person();
    let text = Text::of([
        &format!("This ends the trust in {}: {DISTRUST_EFFECT}.", dropped.join(", ")),
        "--trusted-proxy-add adds a proxy and keeps the others.",
    ]);
    context.confirm_as_admin(&text, is_confirmed || !is_person || dropped.is_empty())
}

/// Returns the warning about the proxies that are no longer trusted, with the command that trusts them again.
fn distrust_warning(old: &[Cidr], new: &[Cidr]) -> Option<String> {
    let dropped = distrusted(old, new);
    if dropped.is_empty() {
        return None;
    }
    let names = dropped.join(", ");
    let flags = dropped.join(" --trusted-proxy-add ");
    Some(format!(
        "no longer trusted: {names}; {DISTRUST_EFFECT}; `skep https enable --trusted-proxy-add {flags}` undoes that"
    ))
}

/// Returns the networks of `old` that no network of `new` contains.
fn distrusted(old: &[Cidr], new: &[Cidr]) -> Vec<String> {
    let is_dropped = |network: &&Cidr| !new.iter().any(|kept| kept.0.contains(&network.0));
    old.iter().filter(is_dropped).map(ToString::to_string).collect()
}

impl EnableArgs {
    fn unset_dns(&self) -> dns::Unset {
        dns::Unset {
            dns: self.unset.contains(&Setting::Dns),
            wildcard: self.unset.contains(&Setting::Wildcard),
            resolver: self.unset.contains(&Setting::DnsResolver),
            wait: self.unset.contains(&Setting::DnsWait),
        }
    }

    /// Applies `--unset` and then the other flags to the stored settings. `acme_ca` is the content of `--acme-ca`.
    fn apply(&self, mut settings: HttpsSettings, acme_ca: Option<String>) -> Result<HttpsSettings, Failure> {
        // The floating address and its hook are stored together, but each has its own flag.
        let mut address = settings.floating_ip.as_ref().map(|floating| floating.address);
        let mut hook = settings.floating_ip.take().and_then(|floating| floating.hook);
        for setting in &self.unset {
            match setting {
                Setting::Email => settings.email = None,
                Setting::AcceptTerms => settings.accepts_terms = false,
                Setting::AcmeUrl => settings.acme_url = None,
                Setting::AcmeCa => settings.acme_ca = None,
                // External accounts are records of their own.
                Setting::Eab => {}
                Setting::Constraint => settings.entry_constraints.clear(),
                Setting::TrustedProxy => settings.trusted_proxies.clear(),
                Setting::TrustedHeader => settings.trusted_headers = Some(BTreeSet::new()),
                Setting::ProxyProtocol => settings.proxy_protocol = false,
                Setting::DefaultCertificate => settings.default_certificate = None,
                Setting::IdleTimeout => settings.idle_timeout_ms = None,
                Setting::FloatingIp => {
                    address = None;
                    hook = None;
                }
                Setting::FloatingIpHook => hook = None,
                // DNS-01 has a record of its own.
                Setting::Dns | Setting::Wildcard | Setting::DnsResolver | Setting::DnsWait => {}
            }
        }

        // A flag that was given replaces the stored value.
        let new_address = self.floating_ip.or(address);
        let new_hook = self.floating_ip_hook.clone().or(hook);
        if new_address.is_none() && new_hook.is_some() {
            return Err(Failure::usage("--floating-ip-hook needs --floating-ip"));
        }
        let floating_ip = new_address.map(|address| FloatingIp { address, hook: new_hook });
        let mut trusted_proxies = given_or(&self.trusted_proxy, settings.trusted_proxies);
        for network in &self.trusted_proxy_add {
            if !trusted_proxies.contains(network) {
                trusted_proxies.push(*network);
            }
        }
        if !self.trusted_header.is_empty() {
            settings.trusted_headers = Some(self.trusted_header.iter().cloned().collect());
        }
        Ok(HttpsSettings {
            email: self.email.clone().or(settings.email),
            accepts_terms: self.accept_terms || settings.accepts_terms,
            acme_url: self.acme_url.clone().or(settings.acme_url),
            acme_ca: acme_ca.or(settings.acme_ca),
            entry_constraints: given_or(&self.constraint, settings.entry_constraints),
            trusted_proxies,
            trusted_headers: settings.trusted_headers,
            proxy_protocol: self.proxy_protocol.unwrap_or(settings.proxy_protocol),
            default_certificate: self.default_certificate.clone().or(settings.default_certificate),
            idle_timeout_ms: self.idle_timeout.map(milliseconds).or(settings.idle_timeout_ms),
            floating_ip,
        })
    }
}

/// Returns the values of a repeatable flag, or the stored list if the flag was not given.
fn given_or<T: Clone>(given: &[T], stored: Vec<T>) -> Vec<T> {
    if given.is_empty() { stored } else { given.to_vec() }
}

/// Says what `https enable` waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Awaited {
    Nothing,
    Nodes,
    NodesAndWildcards,
}

/// Polls the HTTPS status until waiting no longer helps or the timeout has passed, and returns the last status.
/// If `waits` is false, it returns the first status at once. With `awaits_wildcards`, it also waits for their orders.
fn await_nodes(context: &mut CommandContext, awaited: Awaited) -> Result<HttpsStatus, Failure> {
    let began = monotonic();
    let timeout = if context.is_limited { context.timeout } else { TIMEOUT };
    let deadline = began + timeout;
    loop {
        let status = context.client.https_status(false, context.timeout)?;

        // Waiting helps while a node has not reported yet, or while the blocking problem may end by itself.
        let lacks_report = status.all_problems().any(|problem| problem.severity == Severity::Pending);
        let blocker_may_end = blocker(&status).is_some_and(|problem| {
            // In the first seconds, a report that a port is in use may be out of date.
            let may_be_outdated = problem.cause == Cause::PortInUse && monotonic() < began + PORT_TIMEOUT;
            is_temporary(problem) || may_be_outdated
        });
        let is_ordering = awaited == Awaited::NodesAndWildcards && status.dns.as_ref().is_some_and(dns::is_ordering);
        let waiting_helps = lacks_report || blocker_may_end || is_ordering;
        if awaited == Awaited::Nothing || !waiting_helps || monotonic() >= deadline {
            return Ok(status);
        }
        std::thread::sleep(POLL);
    }
}

/// Returns the problem that makes the command fail: the first lasting problem, or else the first temporary problem.
fn blocker(status: &HttpsStatus) -> Option<&Problem> {
    let some_node_serves = status.entry_nodes.iter().any(|node| node.is_serving);
    let mut first_temporary_problem = None;
    for problem in status.all_problems() {
        if problem.severity == Severity::Warning {
            continue;
        }
        // An unusable node is ignored while another node serves. Otherwise every change of the settings would fail.
        let is_unusable_node = matches!(problem.cause, Cause::NodeDown | Cause::NodeTooOld | Cause::NoExecutors);
        if is_unusable_node && some_node_serves {
            continue;
        }
        if !is_temporary(problem) {
            return Some(problem);
        }
        if first_temporary_problem.is_none() {
            first_temporary_problem = Some(problem);
        }
    }
    first_temporary_problem
}

/// Whether the problem usually ends by itself. That includes a floating address that no node holds or that several
/// nodes hold, because keepalived takes seconds to elect one holder.
fn is_temporary(problem: &Problem) -> bool {
    problem.severity == Severity::Pending || matches!(problem.cause, Cause::FloatingIpUnheld | Cause::FloatingIpSplit)
}

const TIMEOUT: Duration = Duration::from_secs(30);
/// How long the command waits while a node reports "port in use". A node retries the port only every 2 s, so its report
/// may be out of date.
const PORT_TIMEOUT: Duration = Duration::from_secs(4);
const DISTRUST_EFFECT: &str = "a proxy there gets 403 from routes with tls=front, and its X-Forwarded-For is ignored";
const POLL: Duration = Duration::from_millis(100);
const MAX_CA_BYTES: usize = 48 << 10;

#[cfg(test)]
mod tests {
    use clap::Parser;
    use serde_json::{Value, json};

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: EnableArgs,
    }

    /// Runs the command lines in turn, and returns the settings that are not at their defaults.
    fn check(lines: &[&str]) -> Result<Value, String> {
        let run = |settings, line: &&str| {
            Line::parse_from(format!("enable {line}").split_whitespace()).args.apply(settings, None)
        };
        let mut all = json!(lines.iter().try_fold(HttpsSettings::default(), run).map_err(|failure| failure.message)?);
        let defaults = json!(HttpsSettings::default());
        all.as_object_mut().expect("a struct").retain(|key, value| defaults[key] != *value);
        Ok(all)
    }

    #[test]
    fn a_proxy_that_the_new_list_does_not_cover_is_named() {
        let old: [Cidr; 2] = ["10.0.0.1", "10.0.1.7"].map(|text| text.parse().unwrap());
        let warning = distrust_warning(&old, &["10.0.1.0/24".parse().unwrap()]).unwrap();
        assert!(warning.contains("--trusted-proxy-add 10.0.0.1") && !warning.contains("10.0.1.7"), "{warning}");
        assert_eq!(distrust_warning(&old, &["10.0.0.0/8".parse().unwrap()]), None);
    }

    #[test]
    fn a_proxy_is_added_to_the_trusted_ones_only_once() {
        let lines = ["--trusted-proxy 10.0.0.1", "--trusted-proxy-add 10.0.0.2 --trusted-proxy-add 10.0.0.1"];
        assert_eq!(check(&lines), Ok(json!({ "trusted_proxies": ["10.0.0.1/32", "10.0.0.2/32"] })));
    }

    #[test]
    fn enabling_again_changes_only_what_is_given_and_each_setting_can_be_unset() {
        let all = "--email a@b.c --acme-url https://d --constraint e==f --trusted-proxy 10.0.0.1 --proxy-protocol \
                   --floating-ip 10.0.0.9 --floating-ip-hook /g";
        let mut expected = check(&[all]).expect("settings");
        assert_eq!(check(&[all, ""]), Ok(expected.clone()));
        expected["floating_ip"] = json!({ "address": "10.0.0.8", "hook": "/g" });
        expected["entry_constraints"] = json!(["h==i", "j==k"]);
        assert_eq!(check(&[all, "--floating-ip 10.0.0.8 --constraint h==i --constraint j==k"]), Ok(expected));
        let unset = "--unset email,acme-url,constraint,trusted-proxy --proxy-protocol=false --unset floating-ip";
        assert_eq!(check(&[all, unset]), Ok(json!({})));
        let header = "--trusted-header Forwarded";
        assert_eq!(check(&[header, ""]), Ok(json!({ "trusted_headers": ["forwarded"] })));
        assert_eq!(check(&[header, "--unset trusted-header"]), Ok(json!({ "trusted_headers": [] })));
        assert_eq!(check(&["--accept-terms", ""]), Ok(json!({ "accepts_terms": true })));
        assert_eq!(check(&["--accept-terms", "--unset accept-terms"]), Ok(json!({})));
        assert_eq!(check(&["--floating-ip-hook /g"]), Err("--floating-ip-hook needs --floating-ip".to_owned()));
    }
}
