//! The arbitrator's container image, read by skopeo and umoci, and run by runc on the machine's network.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use test_common::TestDir;

use crate::support::cluster::{A, ARBITRATOR, B, Cluster, Setup, TIMEOUT};
use crate::support::programs::{Ran, am_root, have, program, run, wait_until};

/// Makes containers of the image, one at a time.
struct Engine(TestDir);

impl Engine {
    /// Reads the archive as Docker does, and as podman does.
    fn load(archive: &str) -> Self {
        let engine = Self(TestDir::under(Path::new("/var/tmp"), "container"));
        let layout = format!("oci:{}", engine.image());
        for format in ["docker-archive", "oci-archive"] {
            program("skopeo", &["copy", &format!("{format}:{archive}"), &layout]).ok();
        }
        engine
    }

    fn image(&self) -> String {
        format!("{}:latest", self.0.join("layout").display())
    }

    fn runc(&self, words: &[&str]) -> Command {
        let mut command = Command::new("runc");
        command.arg("--root").arg(self.0.join("runc")).args(words);
        command
    }

    /// The command that runs a new container. The files of the previous one are gone.
    fn create(&self, volume: Option<&Path>, token: &str) -> Command {
        let bundle = self.0.join("bundle");
        fs::remove_dir_all(&bundle).ok();
        let (file, bundle) = (bundle.join("config.json"), bundle.to_str().unwrap());
        program("umoci", &["unpack", "--image", &self.image(), bundle]).ok();
        let mut config: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
        config["process"]["terminal"] = json!(false);
        let variables = config["process"]["env"].as_array_mut().unwrap();
        variables.retain(|it| it != "TWINBLK_TOKEN=");
        variables.push(json!(format!("TWINBLK_TOKEN={token}")));
        let namespaces = config["linux"]["namespaces"].as_array_mut().unwrap();
        namespaces.retain(|it| it["type"] != "network");
        let mounts = config["mounts"].as_array_mut().unwrap();
        mounts.extend(volume.map(|source| {
            json!({ "destination": "/var/lib/twinblk", "source": source, "type": "bind", "options": ["rbind"] })
        }));
        fs::write(&file, config.to_string()).unwrap();
        self.runc(&["run", "--bundle", bundle, "arb"])
    }

    fn exec(&self, words: &[&str]) -> Ran {
        run(self.runc(&["exec", "arb"]).args(words))
    }

    fn volume(&self, name: &str) -> PathBuf {
        fs::create_dir(self.0.join(name)).unwrap();
        self.0.join(name)
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        run(&mut self.runc(&["delete", "--force", "arb"]));
    }
}

fn token(cluster: &Cluster) -> String {
    cluster.with_state(A, &["init", "--token", "arb"]).ok()
}

fn wait_heard(cluster: &Cluster, voters: u8) {
    wait_until("both hosts hear so many voters", TIMEOUT, || {
        let mut all = [A, B].into_iter().map(|it| cluster.ask_status(it));
        all.all(|it| it.is_some_and(|it| it["cluster"]["voters_seen"] == voters))
    });
}

#[test]
#[ignore = "needs the image, skopeo, umoci and runc: cargo xtask image --test"]
fn the_image_joins_and_keeps_its_vote_when_its_container_is_replaced() {
    require!(am_root() && have(&["skopeo", "umoci", "runc"]));
    let archive = std::env::var("TWINBLK_TEST_IMAGE").expect("cargo xtask image --test sets it");
    let engine = Engine::load(&archive);
    let mut cluster = Setup::default().tls("required").timing("default").serving();
    cluster.kill(ARBITRATOR);
    wait_heard(&cluster, 2);

    // These mistakes do not use the token up.
    let (volume, token) = (engine.volume("first"), token(&cluster));
    let refused = run(&mut engine.create(None, &token)).exits(1);
    assert_contains!(refused, "is no volume", "--volume twinblk:/var/lib/twinblk");
    let refused = run(&mut engine.create(Some(&volume), "")).exits(3);
    assert_contains!(refused, "TWINBLK_TOKEN is not set");

    let start = |cluster: &mut Cluster| {
        let mut container = engine.create(Some(&volume), &token);
        cluster.spawn(ARBITRATOR, &mut container).unwrap();
        wait_heard(cluster, 3);
    };
    start(&mut cluster);
    cluster.wait_field(A, "/without_vote/0", "arb");
    cluster.adm(A, &["voter", "readmit", "arb"]).ok();
    assert_contains!(engine.exec(&["twinadm", "status"]).stdout, "node:arb");

    // The image cannot send mail, and is not blamed for that.
    cluster
        .adm(A, &["set", "notify.mail", "ops@example.org"])
        .ok();
    let configuration = fs::read_to_string(volume.join("config/twinblk.toml")).unwrap();
    assert_contains!(configuration, "ops@example.org");
    let tested = engine.exec(&["twinadm", "notify", "test", "--node", "arb"]);
    assert_contains!(tested.exits(0), "arb sends no notifications");
    cluster.adm(A, &["set", "--unset", "notify.mail"]).ok();
    cluster.passed_on(A, ARBITRATOR, &["reexec"]).ok();

    // runc passes SIGTERM on to the container's first process, and ends with its exit code.
    cluster.terminate(ARBITRATOR, TIMEOUT);
    wait_heard(&cluster, 2);
    let refused = run(&mut engine.create(Some(&engine.volume("other")), &token)).exits(4);
    assert_contains!(refused, "its earlier volume", "twinadm node replace arb");

    // This failover needs the vote that the first container got.
    start(&mut cluster);
    cluster.wait_both_up_to_date(A);
    cluster.fail_over_to(B);
    cluster.terminate(ARBITRATOR, TIMEOUT);
}
