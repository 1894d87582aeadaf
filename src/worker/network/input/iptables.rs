//! Reads the table `filter` as `iptables -S` prints it, and writes the command that opens ports.

use std::ops::RangeInclusive;

use super::table::{Condition, Opening, Rule, Table, Verdict};
use crate::linux::programs;

/// Returns `None` if iptables is missing or fails.
pub fn read() -> Option<Table> {
    programs::run("iptables", &["-w", "2", "-S"], "").ok().map(|listing| parse(&listing))
}

pub fn command(opening: &Opening) -> String {
    let source = opening.source.as_ref().map(|source| format!(" -s {source}")).unwrap_or_default();
    format!("iptables -I {INPUT}{source} -p {} --dport {} -j ACCEPT", opening.protocol, opening.range(':'))
}

fn parse(listing: &str) -> Table {
    let mut table = Table::default();
    for line in listing.lines() {
        // Quoted text, as in a comment, may look like options.
        let unquoted: String = line.replace("\\\\", "").replace("\\\"", "").split('"').step_by(2).collect();
        let words: Vec<&str> = unquoted.split_whitespace().collect();
        let [verb, name, rest @ ..] = words.as_slice() else { continue };
        let chain = table.0.entry((*name).to_owned()).or_default();
        match *verb {
            "-P" => chain.drops_by_policy = rest == ["DROP"],
            "-A" => chain.rules.push(parse_rule(rest)),
            _ => {}
        }
    }
    table
}

fn parse_rule(words: &[&str]) -> Rule {
    let mut conditions = Vec::new();
    for (index, word) in words.iter().enumerate() {
        let value = words.get(index + 1).copied().unwrap_or_default();
        let condition = match *word {
            // The remaining words are options of the target.
            "-j" => return Rule { conditions, verdict: parse_target(value) },
            "-g" => return Rule { conditions, verdict: Verdict::MayAccept },
            "-m" | "--comment" => continue,
            "-p" => Condition::Protocols(vec![value.to_owned()]),
            "--dport" | "--dports" => {
                let ranges: Option<Vec<_>> = value.split(',').map(parse_range).collect();
                ranges.map_or(Condition::Unknown, Condition::Ports)
            }
            "--state" | "--ctstate" => Condition::Fixed(value.split(',').any(|state| state == "NEW")),
            "-i" if value == "lo" => Condition::Fixed(false),
            // Such a rule is for the answers of a server, as Oracle's images have one for NTP.
            "--sport" if !value.contains(':') => Condition::Fixed(false),
            option if option.starts_with('-') => Condition::Unknown,
            _ => continue,
        };
        conditions.push(condition.negated_if(words[..index].ends_with(&["!"])));
    }
    Rule { conditions, verdict: Verdict::Continue }
}

fn parse_target(target: &str) -> Verdict {
    match target {
        // A packet that gets to the last two is for ufw or firewalld to decide.
        "ACCEPT" | "ufw-user-input" | "INPUT_ZONES" => Verdict::MayAccept,
        "DROP" | "REJECT" => Verdict::Drop,
        "RETURN" => Verdict::Return,
        "LOG" | "NFLOG" => Verdict::Continue,
        chain => Verdict::Jump(chain.to_owned()),
    }
}

fn parse_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once(':').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?)
}

pub const INPUT: &str = "INPUT";

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns which of the ports 22, 80 and 443 are closed.
    fn check(lines: &[&str]) -> String {
        let closed = parse(&lines.join("\n")).closed(INPUT, &[22, 80, 443].map(Opening::tcp));
        closed.iter().map(|opening| opening.range(':')).collect::<Vec<_>>().join(" ")
    }

    const ONLY_SSH: &str = "-A INPUT -m state --state RELATED,ESTABLISHED -j ACCEPT
        -A INPUT -p icmp -j ACCEPT
        -A INPUT -i lo -j ACCEPT
        -A INPUT -p tcp -m state --state NEW -m tcp --dport 22 -j ACCEPT
        -A INPUT -m comment --comment \"no \\\" -j ACCEPT\" -j REJECT --reject-with icmp-host-prohibited";

    #[test]
    fn a_rule_opens_a_port_only_before_the_one_that_rejects() {
        let web = "-A INPUT -p tcp -m multiport --dports 80,400:500 -j ACCEPT";
        assert_eq!(check(&[ONLY_SSH, web]), "80 443");
        assert_eq!(check(&[web, ONLY_SSH]), "");
        assert_eq!(check(&["-P INPUT DROP", web]), "22");
        assert_eq!(check(&["-A INPUT ! -i lo -p tcp -m tcp ! --dport 22 -j DROP"]), "80 443");
    }

    #[test]
    fn a_port_that_some_sender_reaches_is_not_closed() {
        assert_eq!(check(&["-A INPUT -s 192.0.2.0/24 -p tcp -m tcp --dport 443 -j ACCEPT", ONLY_SSH]), "80");
        assert_eq!(check(&["-A INPUT -s 192.0.2.7/32 -j DROP"]), "");
        assert_eq!(check(&["-A INPUT -j own", "-A own -s 192.0.2.7/32 -j RETURN", "-A own -j DROP"]), "");
    }

    #[test]
    fn a_rule_for_a_vpn_admits_no_stranger() {
        let table = parse(&format!("-A INPUT -i tailscale0 -j ACCEPT\n{ONLY_SSH}")).for_strangers();
        assert_eq!(table.closed(INPUT, &[22, 443].map(Opening::tcp)), [Opening::tcp(443)]);
    }

    #[test]
    fn jumps_are_followed_until_ufw_decides() {
        let ufw = "-A INPUT -j ufw-before-input\n-A ufw-before-input -j ufw-user-input";
        assert_eq!(check(&["-P INPUT DROP", ufw]), "");
        assert_eq!(check(&[ONLY_SSH, ufw]), "80 443");
        assert_eq!(check(&["-N own", "-A INPUT -j own", ONLY_SSH]), "80 443");
        assert_eq!(check(&["-A INPUT -j own", "-A own -p tcp -m tcp --dport 80 -j DROP"]), "80");
    }
}
