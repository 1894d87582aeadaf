use std::collections::BTreeMap;

use super::*;
use crate::types::labels;
use crate::types::workload::https::route;

fn one(text: &str) -> HttpRoute {
    let [route] = parse(text).expect(text).try_into().expect(text);
    route
}

fn labelled(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, text)| ((*key).to_owned(), (*text).to_owned())).collect()
}

#[test]
fn spellings_of_one_route_are_the_same_route() {
    let plain = HttpRoute { host: "shop.example.com".to_owned(), ..HttpRoute::default() };
    for text in [
        "shop.example.com:80",
        "Shop.Example.COM.:80",
        "host=shop.example.com/,port=80,path=/",
        " Port = 80, host=shop.example.com ,\n host=SHOP.example.com,strip=False,scheme=HTTP,",
        "\"host=shop.example.com\",port=\"80\"",
    ] {
        assert_eq!(one(text), plain);
    }
    for host in ["*.example.com", "localhost", "xn--bcher-kva.example", "1.example.com", "nas.home.arpa"] {
        assert_eq!(one(&format!("{host}:1")).host, host);
    }
}

#[test]
fn a_host_with_an_umlaut_is_read_as_its_ascii_form() {
    let typed = "host=www.Bücher.example,redirect=https://bücher.example:8443/x";
    let ascii = "host=www.xn--bcher-kva.example,redirect=https://xn--bcher-kva.example:8443/x";
    assert_eq!(one(typed), one(ascii));
    assert_eq!(one("bücher.example:80").host, "xn--bcher-kva.example");
}

#[test]
fn every_option_is_read() {
    let text = "host=a.test,path=/api/v1.0/,strip=true,port=9,scheme=h2c,auth=users,allow=10.1.2.3/8,allow=::1,timeout=1.5m,\
                shared=true,\"header=Vary: a, \"\"b\"\"\",header=Alt-Svc: h3=\":443\",header=Server:";
    let headers = [("Vary", "a, \"b\""), ("Alt-Svc", "h3=\":443\""), ("Server", "")];
    let expected = HttpRoute {
        name: String::new(),
        host: "a.test".to_owned(),
        path: "/api/v1.0".to_owned(),
        target: Target::Port { port: 9, scheme: Scheme::H2c, strips_path: true },
        auth_secret: Some("users".to_owned()),
        headers: headers.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        allowed: ["10.0.0.0/8", "::1/128"].map(|it| it.parse().unwrap()).into(),
        timeout_ms: Some(90_000),
        is_shared: true,
        ..HttpRoute::default()
    };
    assert_eq!(one(text), expected);
    assert_eq!(
        one(&with_data(text, Kind::Secret, "s.v2")),
        HttpRoute { auth_secret: Some("s.v2".to_owned()), ..expected }
    );
    let redirect = |url: &str, status| Target::Redirect { url: url.to_owned(), status };
    assert_eq!(one("host=www.a.test,redirect=https://A.test/").target, redirect("https://a.test", 302));
    assert_eq!(one("host=a.test,redirect=http://b:81/X,status=308").target, redirect("http://b:81/X", 308));
}

#[test]
fn a_mistake_is_named() {
    let whole = [
        ("", "empty"),
        ("shop.example.com", "as in shop.example.com:80"),
        ("https://shop.example.com", "is a URL"),
        ("http://shop.example.com:80", "is a URL"),
        ("a.test:http", "not a number"),
        ("a.test:0", "not a number"),
        ("a.test:65536", "not a number"),
        ("a.test:80/api", "for a path write"),
        ("a.test/api:80", "has a path"),
        ("a.test:443:80", "has a port"),
        ("a.test,b.test:80", "several hosts"),
        ("a.test:80,path=/x", "host=NAME,port=PORT"),
        ("192.0.2.1:80", "is an address"),
        ("[2001:db8::1]:80", "is an address"),
        ("bu\u{308}cher.example:80", "xn--"),
        ("*.com:80", "top-level"),
        ("*:80", "star"),
        ("a.*.test:80", "star"),
        ("shop:80", "shop.internal"),
        (":80", "not a DNS name"),
        ("a..test:80", "not a DNS name"),
        ("-a.test:80", "not a DNS name"),
        ("a_b.test:80", "not a DNS name"),
        ("a\n.test:80", "not a DNS name"),
        ("port=80", "host= is missing"),
        ("host=a.test", "port= is missing"),
        ("host=a.test,b.test,port=80", "repeat host="),
        ("host=a.test,redirect=b.test", "must begin with"),
        ("host=a.test,redirect=https://a.test/", "to itself"),
        ("host=a.test,redirect=https://b.test/$1", "variable"),
        ("host=a.test,redirect=https://u@b.test", "no valid host"),
        ("host=a.test,redirect=https://b.test/a b", "letters, digits"),
        ("host=a.test,redirect=https://b.test,status=200", "301, 302"),
    ];
    let long = format!("header=A: {}", "x".repeat(headers::MAX_RESPONSE_BYTES));
    let options = [
        ("port=81", "twice"),
        ("pth=/x", "is not one of host, port"),
        ("strip", "not KEY=VALUE"),
        ("strip=true", "needs a path"),
        ("shared=yes", "true or false"),
        ("status=301", "only for a redirect"),
        ("redirect=https://b.test", "takes no port="),
        ("scheme=grpc", "gRPC is h2c"),
        ("path=api", "begin with a slash"),
        ("path=/api/*", "star"),
        ("path=/a/../b", "only dots"),
        ("path=//a", "empty"),
        ("path=/%61", "letters, digits"),
        ("path=/.well-known/acme-challenge/x", "takes all of them"),
        ("path=/.well-known/skep/health", "entry nodes themselves"),
        ("auth=ann:$6$hunter2", "name of a secret"),
        ("header=X=1", "not NAME: VALUE"),
        ("header=Content-Length: 1", "cannot set it"),
        ("header=X: a\r\nY: b", "one line"),
        ("header=X: 1,header=x: 2", "twice"),
        ("header=Cache-Control: public, max-age=1", "stands in quotes"),
        ("\"header=X: 1", "not closed"),
        (&long, "the limit is 4096"),
        ("request-header=Connection: close", "cannot set it"),
        ("request-header=Host:", "cannot be removed"),
        ("request-header=Accept: a, b", "\"request-header=Vary"),
        ("compress=gzip", "true or false"),
        ("error-page=./sorry.html", "the name of a config"),
        ("sticky=yes", "true, false, or a cookie's name"),
        ("sticky=a;b", "true, false, or a cookie's name"),
        ("allow=10.0.0.0/33", "not an address"),
        ("allow=10.0.0.1,10.0.0.2", "repeat allow="),
        ("timeout=30", "from 1s to 24h"),
        ("timeout=2d", "from 1s to 24h"),
    ];
    let options = options.map(|(option, why)| (format!("host=a.test,port=80,{option}"), why));
    for (text, why) in whole.map(|(text, why)| (text.to_owned(), why)).into_iter().chain(options) {
        let error = parse(&text).expect_err(&text);
        assert!(error.contains(why) && !error.contains("hunter2") && !error.contains('\n'), "{text}: {error}");
    }
}

#[test]
fn a_service_has_all_of_its_routes_or_none() {
    let mut all = labelled(&[
        ("skep.route", "a.test:80"),
        ("skep.route-x", "c.test:80"),
        ("skep.route.api", "host=b.test,host=a.test,path=/api,port=90"),
    ]);
    let shown = route::of(&all).into_iter().map(|it| format!("{} {}", it.name, it.address()));
    assert_eq!(shown.collect::<Vec<_>>(), [" a.test", "api a.test/api", "api b.test/api"]);
    all.insert(route::key("admin"), "host=a.test,path=/admin,port=80,later=true".to_owned());
    assert_eq!(route::of(&all), []);
    for (key, is_valid) in
        [("skep.route.a-1_B", true), ("skep.route.", false), ("skep.route.a.host", false), ("skep.routes", false)]
    {
        assert_eq!(labels::check(&labelled(&[(key, "a.test:80")])).is_ok(), is_valid, "{key}");
    }
}

proptest::proptest! {
    #[test]
    fn what_is_accepted_is_printable_and_survives_an_edit(
        rest in "(,\"?(path=/|header=X:|auth=|host=b.)\"?[a-c/.,\"= \n\u{e9}]{0,5}\"?){0,3}"
    ) {
        let text = format!("host=a.test,port=80{rest}");
        if let Ok(routes) = parse(&text) {
            let json = serde_json::to_string(&routes).unwrap();
            proptest::prop_assert!(json.is_ascii() && !json.contains("\\n"));
            proptest::prop_assert_eq!(parse(&without_host(&text, "z.test").unwrap()), Ok(routes));
        }
    }
}

#[test]
fn tls_may_end_in_front() {
    assert!(one("host=a.test,port=80,tls=Front").is_behind_front);
    assert!(!one("a.test:80").is_behind_front);
    assert!(parse("host=a.test,port=80,tls=off").is_err_and(|why| why.contains("tls= must be front")));
}
