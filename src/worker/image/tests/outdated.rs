//! The check for tags that have moved, and what it costs a registry.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;

use super::mock::{Mock, Reply};
use skep_base::image::digest::Digest;
use skep_base::image::outdated::{Answer, Questions, ask};
use skep_base::image::platform::Platform;
use skep_base::image::settings::SettingsDirs;
use skep_base::types::base64;
use skep_base::types::object::Sensitive;
use skep_base::types::workload::outdated::ImageState::{
    self, Current, Denied, Gone, Outdated, RateLimited, Unreachable,
};

/// Points `tag` to an index whose images have these architectures and contents. Returns the pinned image.
fn publish(mock: &Mock, tag: &str, images: &[(&str, &str)]) -> String {
    let entry = |(architecture, content): &(&str, &str)| {
        let platform = json!({ "os": "linux", "architecture": architecture });
        json!({ "digest": Digest::of(content.as_bytes()), "size": 1, "platform": platform })
    };
    let index = json!({ "schemaVersion": 2, "manifests": images.iter().map(entry).collect::<Vec<_>>() }).to_string();
    mock.put(&format!("manifests/{tag}"), index.as_bytes());
    format!("{}/app:{tag}@{}", mock.host, Digest::of(index.as_bytes()))
}

/// Asks without a login for nodes of these architectures, and compares the states.
#[track_caller]
fn check(images: &[&str], architectures: &[&str], expected: &[ImageState]) -> Vec<Answer> {
    let questions = Questions {
        images: images.iter().map(|image| (image.to_string(), Sensitive::default())).collect(),
        platforms: architectures.iter().map(|name| Platform::parse(&format!("linux/{name}"))).collect(),
    };
    let answers = ask(&SettingsDirs::default(), &questions, Duration::from_secs(30), &Arc::default());
    let answers: Vec<Answer> = images.iter().map(|image| answers[*image].clone()).collect();
    assert_eq!(answers.iter().map(|answer| answer.state).collect::<Vec<_>>(), expected, "{answers:#?}");
    answers
}

fn methods(mock: &Mock) -> Vec<String> {
    mock.requests("/manifests/").into_iter().map(|request| request.method).collect()
}

#[test]
fn services_that_share_a_current_tag_cost_one_head_request() {
    let mock = Mock::plain();
    let image = publish(&mock, "1", &[("amd64", "a")]);
    check(&[&image, &image], &["amd64"], &[Current, Current]);
    assert_eq!(methods(&mock), ["HEAD"]);
}

#[test]
fn a_change_counts_only_for_the_platforms_of_the_nodes() {
    let mock = Mock::plain();
    let old = publish(&mock, "1", &[("amd64", "a"), ("386", "b"), ("arm64", "c")]);
    let new = publish(&mock, "1", &[("amd64", "a"), ("386", "B"), ("arm64", "C")]);
    check(&[&old, &new], &["amd64"], &[Current, Current]);
    assert_eq!(methods(&mock), ["HEAD", "GET", "GET"]);
    check(&[&old, &new], &["amd64", "arm64"], &[Outdated, Current]);
    check(&[&old], &["riscv64"], &[Outdated]);
    check(&[&old], &[], &[Outdated]);
}

#[test]
fn a_moved_tag_whose_old_index_is_deleted_is_outdated() {
    let mock = Mock::plain();
    publish(&mock, "1", &[("amd64", "a")]);
    let answers = check(&[&format!("{}/app:1@{}", mock.host, Digest::of(b"deleted"))], &["amd64"], &[Outdated]);
    assert!(answers[0].detail.contains("not compared"), "{answers:?}");
}

#[test]
fn a_429_ends_the_questions_to_that_registry_only() {
    type Refusal = fn() -> Reply;
    let by_date = || {
        let reply = Reply::new(429, "").with("Date", "Mon, 01 Mar 2027 10:00:00 GMT");
        reply.with("Retry-After", "Mon, 01 Mar 2027 10:10:00 GMT")
    };
    let cases: [(Refusal, Option<u64>); 3] = [
        (|| Reply::new(429, ""), None),
        (|| Reply::new(429, "").with("Retry-After", 90), Some(90)),
        (by_date, Some(600)),
    ];
    for (refusal, pause_s) in cases {
        let limited = Mock::new(move |_, _| refusal());
        let other = Mock::plain();
        let first = publish(&limited, "1", &[("amd64", "a")]);
        let second = publish(&limited, "2", &[("amd64", "a")]);
        let third = publish(&other, "1", &[("amd64", "a")]);
        let answers = check(&[&first, &second, &third], &["amd64"], &[RateLimited, RateLimited, Current]);
        assert_eq!(methods(&limited), ["HEAD"]);
        assert_eq!(answers[1].retry_after, pause_s.map(Duration::from_secs));
    }
}

#[test]
fn an_image_that_cannot_be_checked_is_never_current() {
    for (status, state) in [(401, Denied), (403, Denied), (404, Gone), (503, Unreachable), (400, ImageState::Error)] {
        let mock = Mock::new(move |_, _| Reply::new(status, ""));
        check(&[&publish(&mock, "1", &[("amd64", "a")])], &["amd64"], &[state]);
    }
}

#[test]
fn a_registry_that_keeps_failing_is_given_up() {
    let mock = Mock::new(|_, _| Reply::new(503, ""));
    let images = ["1", "2", "3"].map(|tag| publish(&mock, tag, &[("amd64", "a")]));
    check(&images.each_ref().map(String::as_str), &["amd64"], &[Unreachable; 3]);
    assert!(mock.requests("/manifests/3").is_empty());
}

#[test]
fn the_login_of_one_service_stands_in_for_the_expired_login_of_another() {
    let mock = Mock::new(|request, reply| {
        if request.header("authorization") == format!("Basic {}", base64::encode(b"ci:new")) {
            return reply;
        }
        Reply::new(401, "").with("WWW-Authenticate", "Basic realm=\"test\"")
    });
    let image = publish(&mock, "1", &[("amd64", "a")]);
    let with_password = |password: &str| {
        let login = json!({ "username": "ci", "password": password }).to_string();
        (image.clone(), Sensitive(base64::encode(login.as_bytes()).into_bytes()))
    };
    let questions = Questions { images: vec![with_password("old"), with_password("new")], platforms: Vec::new() };
    let answers = ask(&SettingsDirs::default(), &questions, Duration::from_secs(30), &Arc::default());
    assert_eq!(answers[&image].state, Current);
}
