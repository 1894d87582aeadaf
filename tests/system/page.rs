//! Runs a page of the manual from its own text.
//!
//! A `yaml`, `nginx` or `python` block is saved under the name in its first line. An `sh` block is run, and must succeed. A `text` block is the output
//! of the `sh` block before it, where `...` stands for any text. A comment `<!-- test: WORD, ... -->` applies to the next `sh` block:
//!
//! | Word | Meaning |
//! |---|---|
//! | `skip` | The block cannot run here. This word also applies to a block of another kind, such as a part of a file. |
//! | `repeat` | The block only reads, and is repeated until its output matches. |
//! | `load` | No request to the site may fail while the block runs. |
//! | `message` | By the block's end, the receiver of alerts gets one more message about a node. |
//! | `exit N` | The block must exit with N. |
//!
//! `<!-- test: disconnect -->` and `<!-- test: reconnect -->` do what the page asks the reader to do by hand.
//! `<!-- test-run: SCRIPT -->` runs a script that the reader does not see, such as the mistake that a page then repairs.

use std::time::{Duration, Instant};

use regex_lite::Regex;

use crate::command::Ended;
use crate::frame::Host;

pub enum Step {
    Save {
        name: String,
        text: String,
    },
    Run(Block),
    /// That of the machine that the page loses, to `up` or `down`.
    SetLink(&'static str),
}

#[derive(Default)]
pub struct Block {
    pub script: String,
    pub output: Option<String>,
    pub code: i32,
    pub is_skipped: bool,
    pub is_repeated: bool,
    pub has_load: bool,
    pub has_message: bool,
}

impl Block {
    /// `shell` runs a script with both streams in one, as on a terminal.
    pub fn run(&self, patience: Duration, shell: impl Fn(&str) -> Ended) {
        if let Some(difference) = self.compare(patience, shell) {
            panic!("{difference}");
        }
    }

    /// Runs the block, and returns how its output differs from the page's, so that a long test can report all such blocks at
    /// its end. Another exit code ends the test at once, because the later blocks depend on this one.
    #[must_use]
    pub fn compare(&self, patience: Duration, shell: impl Fn(&str) -> Ended) -> Option<String> {
        let deadline = Instant::now() + patience;
        print!("{}", self.script);
        loop {
            let Ended { code, stdout, .. } = shell(&self.script);
            if code == Some(self.code) && self.output.as_ref().is_none_or(|shown| matches(shown, &stdout)) {
                println!("{stdout}");
                return None;
            }
            if !self.is_repeated || Instant::now() >= deadline {
                assert!(code == Some(self.code), "unlike the page, it exited with {code:?} after:\n{stdout}");
                let difference = format!("unlike the page, it printed:\n{stdout}");
                println!("{difference}");
                return Some(format!("{}{difference}", self.script));
            }
            std::thread::sleep(Duration::from_secs(1));
        }
    }
}

/// Does on one host what a page says. Each pair in `stand_ins` replaces a text of the page that cannot work in a test.
pub fn follow_on(host: &Host, page: &str, stand_ins: &[(&str, &str)]) {
    let mut page = page.to_owned();
    for (text, stand_in) in stand_ins {
        page = page.replace(text, stand_in);
    }
    for step in parse(&page) {
        match step {
            Step::Save { name, text } => host.write(&name, text),
            Step::Run(block) if block.is_skipped => {}
            Step::Run(block) => block.run(host.patience, |script| host.sh(&format!("exec 2>&1\n{script}"))),
            Step::SetLink(_) => panic!("a page for one host loses no machine"),
        }
    }
}

pub fn parse(page: &str) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut next = Block::default();
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        if let Some(comment) = line.strip_prefix("<!-- test-run: ") {
            let script = comment.strip_suffix(" -->").expect(line).to_owned() + "\n";
            steps.push(Step::Run(Block { script, ..std::mem::take(&mut next) }));
        } else if let Some(comment) = line.strip_prefix("<!-- test: ") {
            for word in comment.trim_end_matches(" -->").split(", ") {
                match word {
                    "skip" => next.is_skipped = true,
                    "repeat" => next.is_repeated = true,
                    "load" => next.has_load = true,
                    "message" => next.has_message = true,
                    "disconnect" => steps.push(Step::SetLink("down")),
                    "reconnect" => steps.push(Step::SetLink("up")),
                    _ => next.code = word.strip_prefix("exit ").expect(line).parse().unwrap(),
                }
            }
        } else if let Some(kind) = line.strip_prefix("```") {
            let text = lines.by_ref().take_while(|line| *line != "```").collect::<Vec<_>>().join("\n") + "\n";
            match (kind, steps.last_mut()) {
                ("sh", _) => steps.push(Step::Run(Block { script: text, ..std::mem::take(&mut next) })),
                _ if next.is_skipped => next = Block::default(),
                ("text", Some(Step::Run(block))) => block.output = Some(text),
                ("yaml" | "nginx" | "python", _) => {
                    let name = text.lines().next().unwrap().strip_prefix("# ").expect("a file begins with its name");
                    steps.push(Step::Save { name: name.to_owned(), text });
                }
                _ => panic!("a block of the kind {kind:?} has no meaning here:\n{text}"),
            }
        }
    }
    steps
}

fn matches(shown: &str, printed: &str) -> bool {
    let pattern = shown.trim_end().split("...").map(regex_lite::escape).collect::<Vec<_>>().join(".*");
    // A line of dots may stand for no line, because a fast step prints no progress.
    let pattern = pattern.replace("\n.*\n", "\n(.*\n)?");
    Regex::new(&format!("(?s)^{pattern}$")).unwrap().is_match(printed.trim_end())
}

#[test]
fn a_hidden_script_is_a_step_and_a_skipped_part_of_a_file_is_none() {
    let steps = parse("<!-- test: skip -->\n```yaml\na: b\n```\n<!-- test: exit 3 -->\n<!-- test-run: exit 3 -->\n");
    let [Step::Run(block)] = &steps[..] else { panic!("the page has {} steps", steps.len()) };
    assert_eq!((block.script.as_str(), block.code, block.is_skipped), ("exit 3\n", 3, false));
}

#[test]
fn only_three_dots_stand_for_other_output() {
    assert!(matches("a.b\n...\nend", "a.b\none\ntwo\nend\n"));
    assert!(matches("a.b\n...\nend", "a.b\nend\n"));
    for other in ["axb\none\nend", "a.b\nno end", "first\na.b\none\nend", "a.b\none\nend\nlast"] {
        assert!(!matches("a.b\n...\nend", other), "{other}");
    }
}
