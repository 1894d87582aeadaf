use super::*;

const OPEN: &str = "s_web i skep.route=a.test:80";
const PUBLIC: &str = "s_web i skep.route=host=a.test,port=80,public=true";
const CLOSED: &str = "s_web i skep.route=host=a.test,port=80,auth=staff";
const ADMIN: &str = "skep.route.admin=host=a.test,path=/admin,port=80,auth=staff";
const OPENED: &str = "a.test loses its password (auth=) and is open to everybody";
const ADMIN_OPENED: &str = "a.test/admin loses its password (auth=) and is open to everybody through the route a.test";
const PORT: &str = "port 8080 reaches s_web without the auth=, forward-auth= or allow= of a.test";

impl World {
    fn judge_rollback(&self, service: &str) -> String {
        self.describe(&[ServiceWrite::Restore(put(service).spec().unwrap().clone().into())])
    }

    fn hint(&self, service: &str) -> String {
        harms(&self.0.state, &[put(service)])[0].hint()
    }
}

#[test]
fn a_route_loses_its_last_protection_only_with_the_option() {
    for protection in ["auth=staff", "allow=10.0.0.0/8", "forward-auth=http://sso/verify"] {
        let mut world = World::upgraded(&[&format!("s_web i skep.route=host=a.test,port=80,{protection}")]);
        assert!(world.judge(&[OPEN]).ends_with("and is open to everybody"), "{protection}");
        assert!(world.hint(OPEN).ends_with(r#"give s_web the label `skep.route: "host=a.test,port=80,public=true"`"#));
        world.accept(&[PUBLIC]);
        world.accept(&[OPEN]);
    }
}

#[test]
fn a_route_that_stays_protected_otherwise_needs_a_confirmation() {
    let world = World::deployed(&[CLOSED]);
    let harms = harms(&world.0.state, &[put("s_web i skep.route=host=a.test,port=80,forward-auth=http://sso/v")]);
    assert_eq!(harms.iter().map(Harm::remedy).collect::<Vec<_>>(), [Remedy::Confirmation]);
    assert!(!Consent::Undo.covers(&harms[0]));
    assert_eq!(world.judge(&[&format!("{CLOSED},allow=10.0.0.0/8")]), "");
}

#[test]
fn a_removed_route_comes_back_with_its_protection() {
    let redirect = "s_web i skep.route=host=a.test,redirect=https://b.test";
    for removal in ["s_web i", "-s_web", redirect] {
        let mut world = World::upgraded(&[CLOSED]);
        assert_eq!(world.judge(&[removal, "s_renamed i skep.route=a.test:81"]), OPENED);
        world.accept(&[removal]);
        assert_eq!(world.judge(&[OPEN]), OPENED);
        assert_eq!(world.judge(&["s_web i skep.route=b.test:80"]), format!("{OPENED} through the route b.test"));
        world.accept(&["other i skep.route=c.test:80", CLOSED]);
        assert_eq!(records::list::<ProtectedRoute>(&world.0.state).count(), 0);
    }
}

#[test]
fn a_removed_stack_takes_the_memory_of_its_routes_along() {
    let mut world = World::deployed(&[CLOSED]);
    world.accept(&["-s_web"]);
    assert!(forget_routes(&world.0.state, "other").is_empty());
    world.0.write(forget_routes(&world.0.state, "s"));
    world.accept(&[OPEN]);
}

#[test]
fn a_path_that_loses_its_route_is_not_opened_by_a_shorter_one() {
    let mut world = World::deployed(&[&format!("{OPEN} {ADMIN}")]);
    assert_eq!(world.judge(&[OPEN]), ADMIN_OPENED);
    assert_eq!(world.judge(&["-s_web", "s_renamed i skep.route=a.test:80"]), ADMIN_OPENED);
    world.accept(&[PUBLIC]);
    world.accept(&[&format!("{OPEN} skep.route.www=www.a.test:80")]);
}

#[test]
fn an_earlier_public_does_not_open_what_was_protected_later() {
    let mut world = World::deployed(&[&format!("{PUBLIC} {ADMIN}")]);
    assert_eq!(world.judge(&[PUBLIC]), ADMIN_OPENED);
    assert!(world.hint(PUBLIC).contains("host=a.test,path=/admin,port=80,public=true"));
    world.accept(&[&format!("{PUBLIC} skep.route.opened=host=a.test,path=/admin,port=80,public=true")]);

    world.accept(&[CLOSED]);
    assert_eq!(world.judge_rollback(PUBLIC), OPENED);
}

#[test]
fn ordinary_changes_of_a_protected_site_pass() {
    let both = format!("{OPEN} {ADMIN}");
    let mut world = World::deployed(&[&both]);
    world.accept(&[&format!("{both} x3 p8080->81 skep.route.hooks=host=a.test,path=/admin/hooks,port=80")]);
    world.accept(&[&both.replace("a.test", "b.test")]);
    world.accept(&["-s_web", &both.replace("a.test", "b.test").replace("s_web", "s_site")]);

    // Another program serves the path afterwards.
    let mut world = World::deployed(&[OPEN, &format!("s_admin tool {ADMIN}")]);
    world.accept(&["-s_admin"]);
    world.accept(&[&format!("{OPEN} x2 skep.route.www=www.a.test:80")]);
}

#[test]
fn a_new_way_around_a_protection_needs_its_option() {
    let alias = "www.a.test is open to all, and leads to the same port and path as a.test";
    let on_host =
        "on the network host, other machines reach s_web without the auth=, forward-auth= or allow= of a.test";
    let traefik = "traefik.http.routers.a.middlewares=staff traefik.http.middlewares.staff.basicauth.usersfile=/u";
    for (service, allowed, harm) in [
        (format!("{CLOSED} p8080->80"), format!("{CLOSED},bypass=true p8080->80"), PORT),
        (format!("{CLOSED} on-host"), format!("{CLOSED},bypass=true on-host"), on_host),
        (
            format!("{CLOSED} skep.route.www=www.a.test:80"),
            format!("{CLOSED} skep.route.www=host=www.a.test,port=80,public=true"),
            alias,
        ),
        (
            format!("{OPEN} {traefik}"),
            format!("{PUBLIC} {traefik}"),
            "s_web is open to all: skep does not act on its Traefik middleware staff",
        ),
    ] {
        let mut world = World::new();
        assert_eq!(world.judge(&[&service]), harm);
        world.accept(&[&allowed]);
        assert_eq!(world.judge(&[&service]), harm);
        assert_eq!(world.judge_rollback(&service), "");
        World::upgraded(&[&service]).accept(&[&format!("{service} x2")]);
    }
}

#[test]
fn a_middleware_is_refused_only_if_it_is_known_to_restrict() {
    let site = format!("{OPEN} traefik.http.routers.a.middlewares=sso");
    let world = World::new();
    assert_eq!(world.judge(&[&site]), "");
    let judged = world.judge(&[&site, "s_login i traefik.http.middlewares.sso.forwardauth.address=http://login"]);
    assert!(judged.ends_with("its Traefik middleware sso"), "{judged}");
}

#[test]
fn a_password_is_not_added_in_vain_but_a_rollback_may_bring_it_back() {
    let world = World::deployed(&[&format!("{OPEN} p8080->80")]);
    assert_eq!(world.judge(&[&format!("{CLOSED} p8080->80")]), PORT);
    assert_eq!(world.judge_rollback(&format!("{CLOSED} p8080->80")), "");
    let world = World::deployed(&[CLOSED]);
    assert_eq!(world.judge_rollback(&format!("{CLOSED} p8080->80")), PORT);
    assert!(world.judge_rollback(&format!("{CLOSED} skep.route.www=www.a.test:80")).starts_with("www.a.test is open"));
}

#[test]
fn a_port_does_not_take_the_place_of_a_protected_route() {
    let published = "s_web i p8080->80";
    let mut world = World::deployed(&[CLOSED]);
    assert_eq!([world.judge(&[published]), world.judge_rollback(published)], [PORT; 2]);
    world.accept(&["s_web i"]);
    assert_eq!(world.judge(&[published]), PORT);
    world.accept(&["s_web i p8080->81", "s_other i p8081->80"]);
    assert!(world.hint(published).contains("host=a.test,path=/,port=80,public=true"));
    world.accept(&[&format!("{PUBLIC} p8080->80")]);
    world.accept(&[published]);

    World::upgraded(&[&format!("{CLOSED} p8080->80")]).accept(&[published]);
}

#[test]
fn a_port_beside_a_proxy_in_front_does_not_excuse_one_beside_a_new_password() {
    let world = World::upgraded(&["s_web i skep.route=host=a.test,port=80,tls=front p8080->80"]);
    assert_eq!(world.judge(&[&format!("{CLOSED},tls=front p8080->80")]), PORT);
}

#[test]
fn the_option_of_a_launch_does_not_open_a_protected_path_at_a_new_host() {
    let mut world = World::deployed(&[&format!("{PUBLIC} {ADMIN}")]);
    let with_www = format!("{PUBLIC},host=www.a.test {ADMIN}");
    assert!(world.judge(&[&with_www]).starts_with("www.a.test/admin is open to all"));
    assert!(world.hint(&with_www).contains("rename the label skep.route of s_web"));
    assert!(world.judge(&[&PUBLIC.replace("a.test", "b.test")]).ends_with("through the route b.test"));
    let renamed = with_www.replace("skep.route=", "skep.route.site=");
    world.accept(&[&renamed]);
    world.accept(&[&format!("{renamed} x2")]);
}

#[test]
fn a_rollback_asks_before_it_reopens_a_port_and_brings_back_a_removed_service_unasked() {
    let with_port = format!("{CLOSED},bypass=true p8080->80");
    let mut world = World::deployed(&[&with_port]);
    assert_eq!(world.judge_rollback(&with_port), "");
    world.accept(&[CLOSED]);
    assert_eq!(world.judge_rollback(&with_port), PORT);
    world.accept(&["-s_web"]);
    assert_eq!(world.judge_rollback(&with_port), "");
}

#[test]
fn a_service_keeps_its_password_if_its_name_and_its_host_change_at_once() {
    let world = World::deployed(&[CLOSED]);
    let judge = |service: &str| world.judge(&["-s_web", service]);
    assert_eq!(judge("s_app i skep.route=b.test:80"), format!("{OPENED} through the route b.test"));
    assert_eq!([judge("s_app other skep.route=b.test:80"), judge("t_web i skep.route=b.test:80")], [""; 2]);
}
