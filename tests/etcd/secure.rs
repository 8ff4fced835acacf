//! TLS to etcd, with certificates made by the test: what connects, and what the errors say if something is wrong.

use std::assert_matches;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::settings;
use crate::common::tools::TENURE;
use crate::common::web_proxy::{LISTEN, Program};
use crate::common::{LIMIT, TestResult, get, soon, tools};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tempfile::TempDir;
use tenure::etcd_client::{Certificate, Identity, TlsOptions};
use tenure::testing::Port;
use tenure::{Error, Session, SessionBuilder};

/// An authority that signs certificates.
pub(super) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    dir: PathBuf,
}

impl Authority {
    /// Its own certificate is `NAME.pem` in `dir`.
    pub(super) fn new(dir: &Path, name: &str) -> TestResult<Self> {
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        fs::write(dir.join(name).with_extension("pem"), params.self_signed(&key)?.pem())?;
        Ok(Self { issuer: Issuer::new(params, key), dir: dir.to_path_buf() })
    }

    /// Writes a certificate to `NAME.pem` and its key to `NAME.key`.
    pub(super) fn sign(&self, name: &str, subject: &str, change: impl FnOnce(&mut CertificateParams)) -> TestResult {
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::new([subject.to_owned()])?;
        params.distinguished_name.push(DnType::CommonName, name);
        change(&mut params);
        let file = self.dir.join(name);
        fs::write(file.with_extension("pem"), params.signed_by(&key, &self.issuer)?.pem())?;
        Ok(fs::write(file.with_extension("key"), key.serialize_pem())?)
    }
}

/// An etcd that speaks TLS, and the certificates around it.
pub(super) struct Secure {
    etcd: Child,
    pub(super) address: String,
    peer: String,
    pub(super) dir: TempDir,
    _ports: [Port; 2],
}

impl Drop for Secure {
    fn drop(&mut self) {
        let _ = self.etcd.kill();
        let _ = self.etcd.wait();
    }
}

/// Returns when the server has a leader, and serves.
async fn run(dir: &Path, address: &str, peer: &str, flags: &[&str]) -> TestResult<Child> {
    let url = format!("https://{address}");
    let mut command = Command::new(tools::etcd());
    command.current_dir(dir).args(["--data-dir=data", "--cert-file=server.pem", "--key-file=server.key"]);
    command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url, "--listen-peer-urls", peer]);
    command.args(["--initial-advertise-peer-urls", peer, "--initial-cluster", &format!("default={peer}")]);
    // The port for clients is open much earlier, and may need a certificate.
    let health = Port::reserve()?;
    command.arg(format!("--listen-metrics-urls=http://{}", health.address));
    let mut etcd = command.args(tools::QUICK).args(flags).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    let begun = Instant::now();
    while etcd.try_wait()?.is_none() && begun.elapsed() < LIMIT {
        if get(&health.address.to_string(), "/health").await.is_ok_and(|page| page.contains("true")) {
            return Ok(etcd);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    etcd.kill()?;
    etcd.wait()?;
    Err("etcd does not start".into())
}

impl Secure {
    /// With a server certificate for `subject`, to which `change` is made.
    pub(super) async fn start(
        subject: &str,
        flags: &[&str],
        change: impl FnOnce(&mut CertificateParams),
    ) -> TestResult<Self> {
        let dir = tempfile::tempdir()?;
        let authority = Authority::new(dir.path(), "ca")?;
        authority.sign("server", subject, change)?;
        authority.sign("client", "client", |_| ())?;
        Authority::new(dir.path(), "other-ca")?.sign("stranger", "client", |_| ())?;
        let ports = [Port::reserve()?, Port::reserve()?];
        let (address, peer) = (ports[0].address.to_string(), format!("http://{}", ports[1].address));
        let etcd = run(dir.path(), &address, &peer, flags).await?;
        Ok(Self { etcd, address, peer, dir, _ports: ports })
    }

    /// Ends the server, calls `meanwhile`, and starts it again in the same place.
    pub(super) async fn restart(&mut self, flags: &[&str], meanwhile: impl FnOnce() -> TestResult) -> TestResult {
        self.etcd.kill()?;
        self.etcd.wait()?;
        meanwhile()?;
        self.etcd = run(self.dir.path(), &self.address, &self.peer, flags).await?;
        Ok(())
    }

    fn read(&self, file: &str) -> TestResult<Vec<u8>> {
        Ok(fs::read(self.dir.path().join(file))?)
    }

    /// Returns what the library and the command say of a client certificate and a key that they cannot use.
    async fn cannot_use(&self, cert: &str, key: &str) -> TestResult<[String; 2]> {
        let endpoint = format!("https://{}", self.address);
        let tls = TlsOptions::new().identity(Identity::from_pem(self.read(cert)?, self.read(key)?));
        let error = Session::connect_with(&endpoint, tenure::connect_options().with_tls(tls)).await.unwrap_err();
        assert_matches!(error, Error::InvalidOption { option: "options", .. });
        let mut command = tools::command(TENURE);
        command.current_dir(self.dir.path()).args(["ls", "--endpoints", &endpoint, "--cacert", "ca.pem"]);
        let output = soon("it ends", command.args(["--cert", cert, "--key", key]).output()).await?;
        Ok([error.to_string(), String::from_utf8(output.stderr)?])
    }

    /// Opens a session by the library, and reads by the command, as whoever has these certificates.
    async fn connect(&self, scheme: &str, ca: &str, client: Option<&str>) -> TestResult<Result<(), [String; 2]>> {
        let endpoint = format!("{scheme}{}", self.address);
        let mut tls = TlsOptions::new().ca_certificate(Certificate::from_pem(self.read(ca)?));
        let mut command = tools::command(TENURE);
        command.current_dir(self.dir.path()).args(["ls", "--endpoints", &endpoint, "--cacert", ca]);
        if let Some(client) = client {
            let (cert, key) = (format!("{client}.pem"), format!("{client}.key"));
            tls = tls.identity(Identity::from_pem(self.read(&cert)?, self.read(&key)?));
            command.args(["--cert", &cert, "--key", &key]);
        }
        let options = tenure::connect_options();
        let options = if scheme == "http://" { options } else { options.with_tls(tls) };
        let opened = soon("an answer", Session::connect_with(&endpoint, options)).await;
        let output = soon("it ends", command.output()).await?;
        let said = String::from_utf8(output.stderr)?;
        match opened {
            Ok(session) => {
                let guard = session.mutex("name").lock().await?;
                guard.unlock().await?;
                session.close().await?;
                assert!(output.status.success(), "{said}");
                Ok(Ok(()))
            }
            Err(error @ Error::Etcd { .. }) => {
                assert_eq!(output.status.code(), Some(69), "{said}");
                // A connection that is closed before its reason has arrived could also be that of an etcd that
                // restarts.
                let has_no_reason = error.to_string().contains("closed the connection");
                assert!(!error.is_transient() || has_no_reason, "{error:?}");
                Ok(Err([error.to_string(), said]))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Both say `what`, and where.
    async fn refuses(&self, scheme: &str, ca: &str, client: Option<&str>, what: &str) -> TestResult {
        let Err(said) = self.connect(scheme, ca, client).await? else { panic!("it connected, without {what:?}") };
        for said in said {
            assert!(
                said.contains(what) && said.contains(&format!("etcd at {scheme}{}", self.address)),
                "{what}: {said}"
            );
        }
        Ok(())
    }
}

#[tokio::test]
async fn a_session_connects_with_tls_to_a_server_that_it_trusts() -> TestResult {
    let etcd = Secure::start("127.0.0.1", &[], |_| ()).await?;
    etcd.connect("https://", "ca.pem", None).await?.expect("it is trusted");
    etcd.refuses("https://", "other-ca.pem", None, "name its CA certificate").await?;
    etcd.refuses("http://", "ca.pem", None, "try `https://`").await
}

#[tokio::test]
async fn a_client_certificate_is_needed_where_etcd_asks_for_one() -> TestResult {
    let etcd = Secure::start("127.0.0.1", &["--client-cert-auth", "--trusted-ca-file=ca.pem"], |_| ()).await?;
    etcd.connect("https://", "ca.pem", Some("client")).await?.expect("it has one");
    etcd.refuses("https://", "ca.pem", None, "client certificate").await?;
    etcd.refuses("https://", "ca.pem", Some("stranger"), "client certificate").await
}

#[tokio::test]
async fn a_certificate_for_another_name_is_refused() -> TestResult {
    let etcd = Secure::start("etcd.example", &[], |_| ()).await?;
    etcd.refuses("https://", "ca.pem", None, "not valid for name").await
}

#[tokio::test]
async fn an_expired_certificate_is_refused() -> TestResult {
    let past = |params: &mut CertificateParams| params.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let etcd = Secure::start("127.0.0.1", &[], past).await?;
    etcd.refuses("https://", "ca.pem", None, "expired").await
}

/// Writes version 1 into a certificate, as rcgen does not. Its signature is wrong then, but nobody gets so far.
fn make_version_1(file: &Path) -> TestResult {
    let base64: String = fs::read_to_string(file)?.lines().filter(|line| !line.starts_with('-')).collect();
    let mut der = BASE64_STANDARD.decode(base64)?;
    let version = der.windows(5).position(|field| field == [0xa0, 3, 2, 1, 2]).ok_or("no version 3")?;
    der[version + 4] = 0;
    let base64 = BASE64_STANDARD.encode(der);
    Ok(fs::write(file, format!("-----BEGIN CERTIFICATE-----\n{base64}\n-----END CERTIFICATE-----\n"))?)
}

/// `openssl x509 -req` makes such certificates unless it is given extensions.
#[tokio::test]
async fn a_certificate_of_version_1_is_named_with_the_way_out() -> TestResult {
    let mut etcd = Secure::start("127.0.0.1", &[], |_| ()).await?;
    let dir = etcd.dir.path().to_owned();
    make_version_1(&dir.join("client.pem"))?;
    for said in etcd.cannot_use("client.pem", "client.key").await? {
        assert!(said.contains("certificate is X.509 v1") && said.contains("-extfile"), "{said}");
    }
    etcd.restart(&[], || make_version_1(&dir.join("server.pem"))).await?;
    etcd.refuses("https://", "ca.pem", None, "is X.509 v1, and only v3 is supported: sign it again").await
}

/// `openssl req -x509` marks a certificate as that of a CA.
#[tokio::test]
async fn a_self_signed_server_is_trusted_unless_it_is_a_ca() -> TestResult {
    let mut etcd = Secure::start("127.0.0.1", &[], |_| ()).await?;
    let dir = etcd.dir.path().to_owned();
    let self_sign = |is_ca| {
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()])?;
        params.is_ca = is_ca;
        fs::write(dir.join("server.pem"), params.self_signed(&key)?.pem())?;
        Ok(fs::write(dir.join("server.key"), key.serialize_pem())?)
    };
    etcd.restart(&[], || self_sign(IsCa::Ca(BasicConstraints::Unconstrained))).await?;
    etcd.refuses("https://", "server.pem", None, "basicConstraints=CA:FALSE").await?;
    etcd.restart(&[], || self_sign(IsCa::ExplicitNoCa)).await?;
    etcd.connect("https://", "server.pem", None).await?.expect("the way out works");
    Ok(())
}

#[tokio::test]
async fn the_p521_key_of_auto_tls_is_named_with_the_way_out() -> TestResult {
    let etcd = Secure::start("127.0.0.1", &["--cert-file=", "--key-file=", "--auto-tls"], |_| ()).await?;
    let (cert, key) = ("data/fixtures/client/cert.pem", "data/fixtures/client/key.pem");
    etcd.refuses("https://", cert, None, "P-521 key of `etcd --auto-tls`: give it a certificate").await?;
    for said in etcd.cannot_use(cert, key).await? {
        assert!(said.contains("such as P-521: use P-256"), "{said}");
    }
    Ok(())
}

/// The system's certificates are named by a variable. So the test starts itself again, as a client with that variable.
#[tokio::test]
async fn a_session_without_tls_options_trusts_the_roots_of_the_system() -> TestResult {
    if let Ok(endpoint) = std::env::var("TENURE_TEST_ENDPOINT") {
        // Options of the caller's own are all that is trusted.
        let own = tenure::connect_options().with_tls(TlsOptions::new());
        let (plain, own) = tokio::join!(Session::connect(&endpoint), Session::connect_with(&endpoint, own));
        assert!(own.unwrap_err().to_string().contains("not trusted"));
        match plain {
            Ok(session) => println!("connected: {:?}", session.close().await),
            Err(error) => println!("{error}"),
        }
        return Ok(());
    }
    let etcd = Secure::start("127.0.0.1", &[], |_| ()).await?;
    let client = async |roots: &str| -> TestResult<String> {
        let mut command = tokio::process::Command::new(std::env::current_exe()?);
        command.args(["--nocapture", "a_session_without_tls_options_trusts_the_roots_of_the_system"]);
        command.env("TENURE_TEST_ENDPOINT", format!("https://{}", etcd.address));
        command.env("SSL_CERT_FILE", etcd.dir.path().join(roots)).env_remove("SSL_CERT_DIR");
        let output = soon("it ends", command.output()).await?;
        assert!(output.status.success(), "{output:?}");
        Ok(String::from_utf8(output.stdout)?)
    };
    let (trusted, other, none) = tokio::try_join!(client("ca.pem"), client("other-ca.pem"), client("missing.pem"))?;
    assert!(trusted.contains("connected: Ok"), "{trusted}");
    assert!(other.contains("not trusted") && none.contains("not trusted"), "{other} {none}");
    Ok(())
}

/// With TLS 1.3, the refusal of a client certificate races with the end of the connection.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn a_wrong_certificate_is_never_transient_although_a_member_is_down() -> TestResult {
    let etcd = Secure::start("127.0.0.1", &["--client-cert-auth", "--trusted-ca-file=ca.pem"], |_| ()).await?;
    let down = Port::reserve()?;
    let endpoints = [format!("https://{}", etcd.address), format!("https://{}", down.address)];
    let trusting = |ca| TestResult::Ok(TlsOptions::new().ca_certificate(Certificate::from_pem(etcd.read(ca)?)));
    let stranger = Identity::from_pem(etcd.read("stranger.pem")?, etcd.read("stranger.key")?);
    for (tls, says) in [
        (trusting("ca.pem")?, "refuses the client certificate"),
        (trusting("ca.pem")?.identity(stranger), "refuses the client certificate"),
        (trusting("other-ca.pem")?, "not trusted"),
    ] {
        // Within the default limits, a busy machine may get to no handshake that shows the reason.
        let options = tenure::connect_options().with_tls(tls).with_connect_timeout(LIMIT);
        let open =
            |_| SessionBuilder::connect_with(&endpoints, options.clone()).patience(Duration::from_secs(5)).open();
        for opened in futures_util::future::join_all((0..5).map(open)).await {
            let error = opened.unwrap_err();
            assert!(!error.is_transient() && error.to_string().contains(says), "{error}");
        }
    }
    Ok(())
}

/// With TLS, etcd says in the trailers that authentication is off.
#[tokio::test]
async fn a_password_is_no_error_with_tls_while_authentication_is_off() -> TestResult {
    let etcd = Secure::start("127.0.0.1", &[], |_| ()).await?;
    let tls = TlsOptions::new().ca_certificate(Certificate::from_pem(etcd.read("ca.pem")?));
    let options = tenure::connect_options().with_tls(tls).with_user("user", "password");
    let session = SessionBuilder::connect_with(&etcd.address, options).patience(LIMIT).open().await?;
    soon("a lock", session.mutex("name").lock()).await?.unlock().await?;
    Ok(session.close().await?)
}

/// The first balancer knows no ALPN, and the second ends the handshake with an alert.
#[tokio::test]
async fn a_balancer_without_h2_is_told_to_offer_it() -> TestResult {
    let dir = tempfile::tempdir()?;
    Authority::new(dir.path(), "ca")?.sign("server", "127.0.0.1", |_| ())?;
    let path = dir.path().display();
    let files = [fs::read(format!("{path}/server.pem"))?, fs::read(format!("{path}/server.key"))?];
    fs::write(format!("{path}/both.pem"), files.concat())?;
    let haproxy = format!(
        "frontend etcd\n mode tcp\n bind {LISTEN} ssl crt {path}/both.pem\n tcp-request inspect-delay 1m\n \
         tcp-request content accept if WAIT_END\n"
    );
    let nginx = format!(
        "server {{ listen {LISTEN} ssl; ssl_certificate {path}/both.pem; ssl_certificate_key {path}/both.pem; }}"
    );
    for (program, configuration) in [(Program::Haproxy, haproxy), (Program::Nginx, nginx)] {
        if program.is_missing() {
            continue;
        }
        let balancer = program.start(&configuration).await?;
        let mut ls = settings::tenure(&balancer.endpoint, &["ls", "--dial-timeout=30s", "--cacert=ca.pem"]);
        let (code, said) = settings::outcome(ls.current_dir(dir.path())).await?;
        assert!(code == Some(69) && said.contains("`h2` by ALPN"), "{program:?}: {said}");
    }
    Ok(())
}
