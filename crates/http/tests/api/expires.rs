//! `expires`: a value expires at a given time.

use std::time::{Duration, SystemTime};

use crate::support::{Server, test};

const KEY: &str = "/v1/kv/b/k";

fn after(time: Duration) -> String {
    humantime::format_rfc3339_millis(SystemTime::now() + time).to_string()
}

/// When the last request has told the node that its value expires.
fn expires(server: &Server) -> String {
    let millis = server.node.last().options.expires.expect("it expires");
    humantime::format_rfc3339_millis(SystemTime::UNIX_EPOCH + Duration::from_millis(millis)).to_string()
}

#[test]
fn value_expires_at_the_given_time() {
    test(async |server| {
        let hour = after(Duration::from_secs(3600));
        assert_eq!(server.put(&format!("{KEY}?expires={hour}"), b"x").await.status, 204);
        assert_eq!(expires(server), hour);
        let touch = server.ask(&format!("POST {KEY}?op=touch&expires={hour}"), b"").await;
        assert_eq!((touch.status, touch.header("annulus-expires")), (204, Some(&*hour)));
        assert_eq!(expires(server), hour);
        let line = format!(r#"{{"op":"put","bucket":"b","key":"k","text":"x","expires":"{hour}"}}"#);
        assert_eq!(
            server.ask("POST /v1/batch", line.as_bytes()).await.json()["status"],
            204
        );
        assert_eq!(expires(server), hour);
        let get = server
            .ask("POST /v1/batch", br#"{"op":"get","bucket":"b","key":"k"}"#)
            .await;
        assert!(get.json()["expires"].is_string());
    });
}

#[test]
fn time_in_the_past_is_only_for_what_was_read() {
    test(async |server| {
        let past = "2026-01-01T00:00:00.000Z";
        let put = format!("{KEY}?expires={past}");
        for refused in [format!("PUT {put}"), format!("PUT {put}\nif-none-match: *")] {
            let problem = server.ask(&refused, b"x").await.problem(400, "invalid-parameter");
            assert_eq!(problem["parameter"], "expires");
        }
        let read = server.ask(&format!("PUT {put}\nannulus-context: token-0"), b"x").await;
        assert_eq!((read.status, &*expires(server)), (204, past));
        let line = |more: &str| format!(r#"{{"op":"put","bucket":"b","key":"k","text":"x","expires":"{past}"{more}}}"#);
        let batch = [line(""), line(r#","context":"token-0""#)].join("\n");
        let results = server.ask("POST /v1/batch", batch.as_bytes()).await;
        let statuses = results.text().lines().map(|line| line[..13].to_owned());
        assert_eq!(statuses.collect::<Vec<_>>(), [r#"{"status":400"#, r#"{"status":204"#]);
    });
}

#[test]
fn malformed_time_is_refused() {
    test(async |server| {
        let hour = after(Duration::from_secs(3600));
        for query in [
            "expires=1h",
            "expires=",
            "expires=2027-01-31",
            &format!("expires={hour}&ttl=1h"),
        ] {
            let problem = server.put(&format!("{KEY}?{query}"), b"x").await;
            assert_eq!(
                problem.problem(400, "invalid-parameter")["parameter"],
                "expires",
                "{query}"
            );
        }
        for op in [r#""op":"get""#, r#""op":"add","text":"e""#] {
            let line = format!(r#"{{{op},"bucket":"b","key":"k","expires":"{hour}"}}"#);
            assert_eq!(
                server.ask("POST /v1/batch", line.as_bytes()).await.json()["status"],
                400
            );
        }
    });
}
