use std::assert_matches;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use axum::http::StatusCode;
use planner::observation::QdrantProcess;
use planner::observed::Observed;

use super::start::SNAPSHOT_URL_RECOVERY_VARIABLE;
use super::*;

#[tokio::test]
async fn a_rejected_api_key_raises_an_alarm_until_it_is_no_longer_rejected() {
    let at = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = at.local_addr().unwrap().port().to_string();
    let refuses = axum::Router::new().fallback(|| async { StatusCode::UNAUTHORIZED });
    let server = tokio::spawn(async move { axum::serve(at, refuses).await });
    let env = BTreeMap::from([
        ("QDRANT__SERVICE__HOST", "127.0.0.1"),
        ("QDRANT__SERVICE__HTTP_PORT", &port),
    ]);
    let config = Config::from_env(&env).unwrap();
    let mut qdrant = Qdrant::new(&config, Ipv4Addr::LOCALHOST.into(), None).unwrap();
    let view = qdrant.query_state(false, None).await;
    assert_matches!(&view, QdrantProcess::Running(Observed::Unknown(why)) if why.contains("401"));
    let alarm = qdrant.tls_or_api_key_alarm().unwrap();
    assert!(alarm.contains("rejects this node's API key"), "{alarm}");
    server.abort();
    assert!(server.await.unwrap_err().is_cancelled());
    qdrant.query_state(false, None).await;
    assert_eq!(qdrant.tls_or_api_key_alarm(), None);
}

#[test]
fn a_restore_enables_url_recovery_regardless_of_the_users_setting() {
    let config = Config::from_env(&BTreeMap::<&str, &str>::new()).unwrap();
    let mut qdrant = Qdrant::new(&config, Ipv4Addr::LOCALHOST.into(), None).unwrap();
    let refused = (SNAPSHOT_URL_RECOVERY_VARIABLE.into(), "false".into());
    qdrant.start.env.push(refused.clone());
    assert_eq!(qdrant.env(StartMode::Restart).last(), Some(&refused));
    qdrant.set_began_with_restore(true);
    let allowed = (SNAPSHOT_URL_RECOVERY_VARIABLE.into(), "true".into());
    assert_eq!(qdrant.env(StartMode::Restart).last(), Some(&allowed));
}

#[test]
fn every_start_during_a_recovery_refuses_writes() {
    let config = Config::from_env(&BTreeMap::<&str, &str>::new()).unwrap();
    let mut qdrant = Qdrant::new(&config, Ipv4Addr::LOCALHOST.into(), None).unwrap();
    let closed = (
        crate::config::patch_variables::EXPECTS_RECOVERY.into(),
        "true".into(),
    );
    let join = StartMode::Join {
        uri: "http://127.0.0.2:6335",
    };
    for is_restoring in [false, true] {
        qdrant.set_began_with_restore(is_restoring);
        for mode in [StartMode::Bootstrap, join, StartMode::Restart] {
            assert_eq!(qdrant.env(mode).contains(&closed), is_restoring, "{mode:?}");
        }
    }
}

#[tokio::test]
async fn joining_peers_with_another_tls_setting_is_refused() {
    let config = Config::from_env(&BTreeMap::<&str, &str>::new()).unwrap();
    let mut qdrant = Qdrant::new(&config, Ipv4Addr::LOCALHOST.into(), None).unwrap();
    let uri = "https://10.0.0.2:6335";
    for join in [StartMode::Join { uri }, StartMode::ReinitAndRejoin { uri }] {
        let why = qdrant.start(join).await.unwrap_err().to_string();
        assert!(why.contains("cannot be switched on or off"), "{why}");
        assert_eq!(why.lines().count(), 1, "{why}");
        assert_eq!(qdrant.tls_or_api_key_alarm(), Some(why));
    }
}

#[test]
fn only_reinit_and_rejoin_pass_the_reinit_flag() {
    let uri = "http://10.0.0.2:6335";
    let own = ["--uri", "http://10.0.0.1:6335"];
    let join = ["--bootstrap", uri];
    let reinit = ["--reinit"];
    for (start, more) in [
        (StartMode::Bootstrap, vec![]),
        (StartMode::Restart, vec![]),
        (StartMode::Join { uri }, join.to_vec()),
        (StartMode::ReinitAsSoleVoter, reinit.to_vec()),
        (
            StartMode::ReinitAndRejoin { uri },
            [&join[..], &reinit].concat(),
        ),
    ] {
        assert_eq!(start.args(own[1]), [&own[..], &more].concat(), "{start:?}");
    }
}
