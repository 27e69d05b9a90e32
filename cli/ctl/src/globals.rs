//! Global flags, their `ETCDCTL_*` environment variables, and the client session built from them.
//!
//! As in etcdctl, setting both a flag and its variable is a fatal error, and a variable with an
//! invalid value is ignored.
//!
//! [`GlobalFlags`] holds the flags as parsed. Every command receives them in a [`Context`], whose
//! `open` methods apply the environment, resolve the endpoints and create the client.

use std::time::Duration;

use clap::{ArgMatches, Args, parser::ValueSource};
use quorate_etcd_cli::go::number::{parse_bool, parse_int};
use quorate_etcd_cli::go::{GoParseError, duration};
use quorate_net::client::{Client, ClientError, Config, Endpoint, EndpointError, Security, User};
use quorate_net::srv::{SrvResolver, service_name};
use quorate_net::tls::{TlsError, TlsInfo};

use crate::failure::{Exit, Failure, describe_error, log_line, print_stderr};
use crate::output::{Format, Printer};
use crate::password;

/// Flags that every command accepts.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Global flags")]
pub(crate) struct GlobalFlags {
    /// gRPC endpoints
    #[arg(long, global = true, action = clap::ArgAction::Append, default_value = "127.0.0.1:2379")]
    endpoints: Vec<String>,
    /// enable client-side debug logging
    #[arg(long, global = true)]
    debug: bool,
    /// set the output format (fields, json, protobuf, simple, table)
    #[arg(short = 'w', long, global = true, default_value = "simple")]
    write_out: String,
    /// print byte strings as hex encoded strings
    #[arg(long, global = true)]
    hex: bool,
    /// dial timeout for client connections
    #[arg(long, global = true, default_value = "2s", value_parser = duration::parse_saturating)]
    dial_timeout: Duration,
    /// timeout for short running command (excluding dial timeout)
    #[arg(long, global = true, default_value = "5s", value_parser = duration::parse_saturating)]
    command_timeout: Duration,
    /// keepalive time for client connections
    #[arg(long, global = true, default_value = "2s", value_parser = duration::parse_saturating)]
    keepalive_time: Duration,
    /// keepalive timeout for client connections
    #[arg(long, global = true, default_value = "6s", value_parser = duration::parse_saturating)]
    keepalive_timeout: Duration,
    /// client-side request send limit in bytes (0 means 2 MiB)
    #[arg(long, global = true, default_value = "0", value_parser = parse_int_flag)]
    max_request_bytes: i64,
    /// client-side response receive limit in bytes (0 means 2^31 - 1)
    #[arg(long, global = true, default_value = "0", value_parser = parse_int_flag)]
    max_recv_bytes: i64,
    /// disable transport security for client connections
    #[arg(long, global = true, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true,
          default_value = "true", default_missing_value = "true", value_parser = parse_bool)]
    insecure_transport: bool,
    /// skip server certificate verification
    #[arg(long, global = true)]
    insecure_skip_tls_verify: bool,
    /// accept insecure SRV records describing cluster endpoints
    #[arg(long, global = true, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true,
          default_value = "true", default_missing_value = "true", value_parser = parse_bool)]
    insecure_discovery: bool,
    /// client certificate file
    #[arg(long, global = true)]
    cert: Option<String>,
    /// client key file
    #[arg(long, global = true)]
    key: Option<String>,
    /// CA bundle for verifying server certificates
    #[arg(long, global = true)]
    cacert: Option<String>,
    /// JWT token used for authentication
    #[arg(long, global = true, default_value = "")]
    auth_jwt_token: String,
    /// username[:password] for authentication
    #[arg(long, global = true, default_value = "")]
    user: String,
    /// password for authentication
    #[arg(long, global = true, default_value = "")]
    password: String,
    /// domain name to query for SRV records describing cluster endpoints
    #[arg(short = 'd', long, global = true, default_value = "")]
    discovery_srv: String,
    /// service name to query when using DNS discovery
    #[arg(long, global = true, default_value = "")]
    discovery_srv_name: String,
}

/// The names of the global flags, in alphabetical order. Each flag can also be set through an
/// environment variable, such as `ETCDCTL_DIAL_TIMEOUT` for `dial-timeout`.
const FLAG_NAMES: [&str; 21] = [
    "auth-jwt-token",
    "cacert",
    "cert",
    "command-timeout",
    "debug",
    "dial-timeout",
    "discovery-srv",
    "discovery-srv-name",
    "endpoints",
    "hex",
    "insecure-discovery",
    "insecure-skip-tls-verify",
    "insecure-transport",
    "keepalive-time",
    "keepalive-timeout",
    "key",
    "max-recv-bytes",
    "max-request-bytes",
    "password",
    "user",
    "write-out",
];

/// Parses an integer flag as Go's pflag does, accepting base prefixes such as `0x`.
pub(crate) fn parse_int_flag(text: &str) -> Result<i64, GoParseError> {
    parse_int(text, 0)
}

impl GlobalFlags {
    /// Sets the flag `name` from the value of its environment variable.
    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let text = || value.to_string();
        match name {
            "auth-jwt-token" => self.auth_jwt_token = text(),
            "cacert" => self.cacert = Some(text()),
            "cert" => self.cert = Some(text()),
            "command-timeout" => self.command_timeout = duration::parse_saturating(value)?,
            "debug" => self.debug = parse_bool(value)?,
            "dial-timeout" => self.dial_timeout = duration::parse_saturating(value)?,
            "discovery-srv" => self.discovery_srv = text(),
            "discovery-srv-name" => self.discovery_srv_name = text(),
            "endpoints" => self.endpoints = vec![text()],
            "hex" => self.hex = parse_bool(value)?,
            "insecure-discovery" => self.insecure_discovery = parse_bool(value)?,
            "insecure-skip-tls-verify" => self.insecure_skip_tls_verify = parse_bool(value)?,
            "insecure-transport" => self.insecure_transport = parse_bool(value)?,
            "keepalive-time" => self.keepalive_time = duration::parse_saturating(value)?,
            "keepalive-timeout" => self.keepalive_timeout = duration::parse_saturating(value)?,
            "key" => self.key = Some(text()),
            "max-recv-bytes" => self.max_recv_bytes = parse_int_flag(value)?,
            "max-request-bytes" => self.max_request_bytes = parse_int_flag(value)?,
            "password" => self.password = text(),
            "user" => self.user = text(),
            "write-out" => self.write_out = text(),
            _ => unreachable!("the flag name is in FLAG_NAMES"),
        }
        Ok(())
    }

    /// Prints every flag as an environment variable, for `--debug`.
    fn print_all(&self) {
        for name in FLAG_NAMES {
            let variable = env_var_name(name);
            let value = self.format_value(name);
            print_stderr(format_args!("{variable}={value}"));
        }
    }

    /// Returns the value of the flag `name` as `--debug` prints it.
    fn format_value(&self, name: &str) -> String {
        let optional = |value: &Option<String>| value.clone().unwrap_or_default();
        match name {
            "auth-jwt-token" => self.auth_jwt_token.clone(),
            "cacert" => optional(&self.cacert),
            "cert" => optional(&self.cert),
            "command-timeout" => duration::format(self.command_timeout),
            "debug" => self.debug.to_string(),
            "dial-timeout" => duration::format(self.dial_timeout),
            "discovery-srv" => self.discovery_srv.clone(),
            "discovery-srv-name" => self.discovery_srv_name.clone(),
            "endpoints" => format!("[{}]", self.endpoint_list().join(",")),
            "hex" => self.hex.to_string(),
            "insecure-discovery" => self.insecure_discovery.to_string(),
            "insecure-skip-tls-verify" => self.insecure_skip_tls_verify.to_string(),
            "insecure-transport" => self.insecure_transport.to_string(),
            "keepalive-time" => duration::format(self.keepalive_time),
            "keepalive-timeout" => duration::format(self.keepalive_timeout),
            "key" => optional(&self.key),
            "max-recv-bytes" => self.max_recv_bytes.to_string(),
            "max-request-bytes" => self.max_request_bytes.to_string(),
            "password" => self.password.clone(),
            "user" => self.user.clone(),
            "write-out" => self.write_out.clone(),
            _ => unreachable!("the flag name is in FLAG_NAMES"),
        }
    }

    /// Returns the endpoints of all `--endpoints` flags, each of which is a comma-separated list.
    fn endpoint_list(&self) -> Vec<String> {
        let texts = self.endpoints.iter().flat_map(|text| text.split(','));
        // etcdctl parses the list as CSV, so it accepts quotes that the shell did not remove.
        texts
            .map(|text| text.trim().trim_matches('"').trim().to_string())
            .filter(|text| !text.is_empty())
            .collect()
    }

    /// Returns the user to authenticate as, or `None` if `--user` is unset or a JWT token is given.
    /// Prompts for the password if no flag supplies it.
    fn credentials(&self) -> Result<Option<User>, Failure> {
        if self.user.is_empty() || !self.auth_jwt_token.is_empty() {
            return Ok(None);
        }
        let (name, password) = if !self.password.is_empty() {
            (self.user.as_str(), self.password.clone())
        } else if let Some((name, password)) = self.user.split_once(':') {
            (name, password.to_owned())
        } else {
            (self.user.as_str(), password::prompt_for_login()?)
        };
        Ok(Some(User {
            name: name.to_owned(),
            password,
        }))
    }

    /// Builds the transport security settings (plaintext or TLS) from the flags.
    fn security(&self) -> Result<Security, Failure> {
        let files = [
            ("cert", &self.cert),
            ("key", &self.key),
            ("cacert", &self.cacert),
        ];
        for (name, file) in files {
            if file.as_deref() == Some("") {
                let message = format!("empty string is passed to --{name} option");
                return Err(Failure::arguments(message));
            }
        }
        let has_files = files.iter().any(|(_, file)| file.is_some());
        let has_server_name = !self.server_name().is_empty();
        let uses_tls = has_files
            || has_server_name
            || !self.insecure_transport
            || self.insecure_skip_tls_verify;
        if !uses_tls {
            return Ok(Security::default());
        }
        let text = |file: &Option<String>| file.clone().unwrap_or_default();
        let info = TlsInfo {
            cert_file: text(&self.cert),
            key_file: text(&self.key),
            trusted_ca_file: text(&self.cacert),
            insecure_skip_verify: self.insecure_skip_tls_verify,
            server_name: self.server_name().to_owned(),
            ..TlsInfo::default()
        };
        Security::tls(&info).map_err(|error| match error {
            // The file's contents are invalid. Report only the reason, without the file name, as
            // etcdctl does.
            TlsError::Content { words: message, .. } => Failure::arguments(message),
            other => Failure::arguments(other),
        })
    }

    /// Returns the endpoints from DNS SRV discovery, or from `--endpoints` if discovery is off or
    /// finds no usable endpoint.
    async fn resolve_endpoints(&self) -> Result<Vec<String>, Failure> {
        if self.discovery_srv.is_empty() {
            return Ok(self.endpoint_list());
        }
        let mut endpoints = self.discover_endpoints().await?;
        if !self.insecure_discovery {
            endpoints = without_insecure_endpoints(endpoints);
        }
        if endpoints.is_empty() {
            return Ok(self.endpoint_list());
        }
        Ok(endpoints)
    }

    /// Looks up the SRV records for TLS and for plaintext. Fails only if both lookups fail.
    async fn discover_endpoints(&self) -> Result<Vec<String>, Failure> {
        let resolver = SrvResolver::system();
        let mut endpoints = Vec::new();
        let mut errors = Vec::new();
        for scheme in ["https", "http"] {
            let is_tls = scheme == "https";
            let service = service_name("etcd-client", is_tls, &self.discovery_srv_name);
            match resolver.lookup(&service, &self.discovery_srv).await {
                Ok(records) => {
                    for record in records {
                        endpoints.push(format!("{scheme}://{}:{}", record.host, record.port));
                    }
                }
                Err(error) => errors.push(error.to_string()),
            }
        }
        if let [tls_error, plaintext_error] = &errors[..] {
            let message = format!("dns lookup errors: {tls_error} and {plaintext_error}");
            return Err(Failure::general(message));
        }
        Ok(endpoints)
    }

    /// Returns the name that server certificates must match, which is the `--discovery-srv` domain.
    /// With `--insecure-discovery` it returns an empty string, so each certificate is checked
    /// against its endpoint's host name.
    fn server_name(&self) -> &str {
        if self.insecure_discovery {
            ""
        } else {
            &self.discovery_srv
        }
    }

    /// Returns the client certificate and the CA bundle, as far as they are set.
    fn certificate_files(&self) -> Vec<CertificateFile> {
        let mut files = Vec::new();
        for (flag, path) in [("--cert", &self.cert), ("--cacert", &self.cacert)] {
            if let Some(path) = path.clone() {
                files.push(CertificateFile { flag, path });
            }
        }
        files
    }
}

/// Drops the plaintext endpoints, and prints a warning for each.
fn without_insecure_endpoints(endpoints: Vec<String>) -> Vec<String> {
    let mut secure = Vec::new();
    for endpoint in endpoints {
        if endpoint.starts_with("http://") {
            print_stderr(format_args!(
                "ignoring discovered insecure endpoint {endpoint:?}"
            ));
        } else {
            secure.push(endpoint);
        }
    }
    secure
}

/// The timeout that a command applies to each RPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallTimeout {
    /// Use the value of `--command-timeout`.
    FromFlag,
    /// Use this timeout and ignore `--command-timeout`.
    Fixed(Duration),
    /// Wait indefinitely.
    Unlimited,
}

/// The parsed global flags. A command validates its own arguments, then opens a [`Session`] from
/// this context.
#[derive(Debug)]
pub(crate) struct Context {
    flags: GlobalFlags,
    /// Names of the global flags that were set on the command line.
    explicit_flags: Vec<&'static str>,
}

/// The client and output settings that a command works with.
#[derive(Debug)]
pub(crate) struct Session {
    /// The client for the configured endpoints.
    pub(crate) client: Client,
    /// Prints responses in the format chosen by `--write-out`.
    pub(crate) printer: Printer,
    /// The value of `--dial-timeout`.
    pub(crate) dial_timeout: Duration,
}

/// The clients of a command that must work when a login fails. Neither has connected yet.
#[derive(Debug)]
pub(crate) struct DiagnosisSession {
    pub(crate) with_user: Client,
    pub(crate) anonymous: Client,
    pub(crate) printer: Printer,
    pub(crate) certificates: Vec<CertificateFile>,
}

/// A certificate file that the command uses.
#[derive(Debug)]
pub(crate) struct CertificateFile {
    /// The flag that names the file, such as `--cacert`.
    pub(crate) flag: &'static str,
    pub(crate) path: String,
}

/// The validated settings of a command, with the environment variables applied.
struct Settings {
    flags: GlobalFlags,
    printer: Printer,
    config: Config,
}

/// Connection settings for a second cluster, the destination of `make-mirror`. An empty string
/// means that the setting is unset.
#[derive(Debug)]
pub(crate) struct Destination {
    pub(crate) endpoint: String,
    /// The path of the client certificate.
    pub(crate) cert: String,
    /// The path of the client certificate's key.
    pub(crate) key: String,
    /// The path of the CA bundle.
    pub(crate) cacert: String,
    pub(crate) insecure_transport: bool,
    pub(crate) user: String,
    pub(crate) password: String,
}

impl Context {
    /// Creates a context and records which flags were set on the command line.
    pub(crate) fn new(flags: GlobalFlags, matches: &ArgMatches) -> Self {
        let is_given = |name: &&str| {
            matches.value_source(&name.replace('-', "_")) == Some(ValueSource::CommandLine)
        };
        let explicit_flags = FLAG_NAMES.into_iter().filter(is_given).collect();
        Self {
            flags,
            explicit_flags,
        }
    }

    /// Returns the TLS flags and the `--user` flag that were given on the command line, with any
    /// password removed. `check migration` adds these flags to the commands that it suggests, so
    /// that the suggested commands can connect to the same servers.
    pub(crate) fn connection_flags(&self) -> Vec<String> {
        let mut arguments = Vec::new();
        for name in ["cacert", "cert", "key", "insecure-skip-tls-verify", "user"] {
            if !self.is_explicit(name) {
                continue;
            }
            let value = if name == "user" {
                without_password(&self.flags.user).to_owned()
            } else {
                self.flags.format_value(name)
            };
            arguments.push(format!("--{name}={value}"));
        }
        arguments
    }

    /// Returns whether the global flag `name` was set on the command line.
    fn is_explicit(&self, name: &str) -> bool {
        self.explicit_flags.contains(&name)
    }

    /// Returns `--command-timeout` only if it was set on the command line, for commands that have
    /// no timeout by default.
    pub(crate) fn explicit_command_timeout(&self) -> Option<Duration> {
        let is_given = self.is_explicit("command-timeout");
        is_given.then_some(self.flags.command_timeout)
    }

    /// Returns `--write-out` only if it was set on the command line.
    pub(crate) fn explicit_format(&self) -> Option<&str> {
        let is_given = self.is_explicit("write-out");
        is_given.then_some(&self.flags.write_out)
    }

    /// Returns the user name from `ETCDCTL_USER` or `--user`, or an empty string if neither is set.
    pub(crate) fn user_name(&self) -> String {
        let user = std::env::var(env_var_name("user")).unwrap_or_else(|_| self.flags.user.clone());
        without_password(&user).to_owned()
    }

    /// Applies the environment variables, validates the settings and creates a session. The client
    /// connects lazily, unless it must authenticate a user.
    pub(crate) async fn open(&self, timeout: CallTimeout) -> Result<Session, Failure> {
        self.open_with(timeout, &[]).await
    }

    /// Like [`Context::open`], for a command that reads its own `ETCDCTL_*` environment variables.
    /// The names in `known_variables` do not trigger the "unrecognized environment variable"
    /// warning.
    pub(crate) async fn open_with(
        &self,
        timeout: CallTimeout,
        known_variables: &[&str],
    ) -> Result<Session, Failure> {
        let settings = self.settings(timeout, known_variables).await?;
        Ok(Session {
            client: connect(settings.config).await?,
            printer: settings.printer,
            dial_timeout: settings.flags.dial_timeout,
        })
    }

    /// Like [`Context::open`], but does not log in.
    pub(crate) async fn open_for_diagnosis(&self) -> Result<DiagnosisSession, Failure> {
        let settings = self.settings(CallTimeout::FromFlag, &[]).await?;
        let anonymous_config = Config {
            user: None,
            ..settings.config.clone()
        };
        Ok(DiagnosisSession {
            with_user: Client::new(settings.config).map_err(connection_failure)?,
            anonymous: Client::new(anonymous_config).map_err(connection_failure)?,
            printer: settings.printer,
            certificates: settings.flags.certificate_files(),
        })
    }

    /// Returns a client without a call timeout, and the certificate files that it uses. A login
    /// that times out is not an error, because a cluster without a quorum cannot complete one.
    pub(crate) async fn open_without_quorum(
        &self,
    ) -> Result<(Client, Vec<CertificateFile>), Failure> {
        let settings = self.settings(CallTimeout::Unlimited, &[]).await?;
        let client = Client::new(settings.config).map_err(connection_failure)?;
        let login = client.log_in().await;
        if let Err(error) = login
            && error.code() != tonic::Code::DeadlineExceeded
        {
            return Err(connection_failure(error));
        }
        Ok((client, settings.flags.certificate_files()))
    }

    /// Applies the environment variables, resolves the endpoints and validates the result.
    async fn settings(
        &self,
        timeout: CallTimeout,
        known_variables: &[&str],
    ) -> Result<Settings, Failure> {
        let flags = self.flags_with_environment()?;
        warn_of_unknown_variables(known_variables);
        if flags.debug {
            flags.print_all();
        }
        let printer = Printer {
            format: Format::parse(&flags.write_out)?,
            is_hex: flags.hex,
            values_only: false,
        };
        let endpoints = flags.resolve_endpoints().await?;
        let config = client_config(&flags, &endpoints, timeout)?;
        Ok(Settings {
            flags,
            printer,
            config,
        })
    }

    /// Creates a client for a second cluster, reusing the global dial timeout, keepalive settings
    /// and message size limits.
    pub(crate) async fn open_destination(
        &self,
        destination: Destination,
    ) -> Result<Client, Failure> {
        let source_flags = self.flags_with_environment()?;
        warn_of_unknown_variables(&[]);
        let flags = GlobalFlags {
            cert: non_empty(destination.cert),
            key: non_empty(destination.key),
            cacert: non_empty(destination.cacert),
            insecure_transport: destination.insecure_transport,
            insecure_skip_tls_verify: false,
            discovery_srv: String::new(),
            auth_jwt_token: String::new(),
            user: destination.user,
            password: destination.password,
            ..source_flags
        };
        let config = client_config(&flags, &[destination.endpoint], CallTimeout::Unlimited)?;
        connect(config).await
    }

    /// Returns the flags with the values of their environment variables. Fails if a flag is set
    /// both ways.
    fn flags_with_environment(&self) -> Result<GlobalFlags, Failure> {
        let mut flags = self.flags.clone();
        for name in FLAG_NAMES {
            let variable = env_var_name(name);
            let Some(value) = std::env::var_os(&variable) else {
                continue;
            };
            if self.is_explicit(name) {
                let message = "conflicting environment variable is shadowed by corresponding command-line flag \
                               (either unset environment variable or disable flag))";
                log_line("fatal", message, "environment-variable", &variable);
                return Err(Failure::silent());
            }
            let value = value.to_string_lossy();
            if !value.is_empty() {
                // Like etcdctl, keep the flag's default if the environment variable has an invalid
                // value.
                let _ = flags.set(name, &value);
            }
        }
        Ok(flags)
    }
}

/// Logs a warning for each `ETCDCTL_*` variable that neither belongs to a global flag nor is in
/// `known_variables`.
fn warn_of_unknown_variables(known_variables: &[&str]) {
    let is_known = |name: &str| {
        FLAG_NAMES.iter().any(|flag| env_var_name(flag) == name) || known_variables.contains(&name)
    };
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy();
        // The warning shows the value, so no command may log the password for `auth init`.
        if name.starts_with("ETCDCTL_") && !is_known(&name) && name != password::ROOT_VARIABLE {
            let assignment = format!("{name}={}", value.to_string_lossy());
            let message = "unrecognized environment variable";
            log_line("warn", message, "environment-variable", &assignment);
        }
    }
}

fn env_var_name(name: &str) -> String {
    format!("ETCDCTL_{}", name.to_uppercase().replace('-', "_"))
}

/// Returns the name in a `--user` value, which has the form `name[:password]`.
fn without_password(user: &str) -> &str {
    match user.split_once(':') {
        Some((name, _password)) => name,
        None => user,
    }
}

fn non_empty(text: String) -> Option<String> {
    if text.is_empty() { None } else { Some(text) }
}

/// Returns the limit that a size flag sets, or `None` if the flag is zero or negative.
fn size_limit(flag: i64) -> Option<usize> {
    usize::try_from(flag).ok().filter(|&bytes| bytes > 0)
}

/// Builds the client's configuration. This may prompt for a password.
fn client_config(
    flags: &GlobalFlags,
    endpoints: &[String],
    timeout: CallTimeout,
) -> Result<Config, Failure> {
    let endpoints: Result<Vec<Endpoint>, EndpointError> =
        endpoints.iter().map(|text| text.parse()).collect();
    let defaults = Config::default();
    Ok(Config {
        endpoints: endpoints.map_err(Failure::arguments)?,
        dial_timeout: match flags.dial_timeout {
            // etcdctl then leaves the limit to gRPC, which allows 20 s for each attempt.
            Duration::ZERO => Duration::from_secs(20),
            timeout => timeout,
        },
        call_timeout: match timeout {
            CallTimeout::FromFlag => Some(flags.command_timeout),
            CallTimeout::Fixed(time) => Some(time),
            CallTimeout::Unlimited => None,
        },
        keep_alive: Some((flags.keepalive_time, flags.keepalive_timeout)),
        request_bytes_max: size_limit(flags.max_request_bytes)
            .unwrap_or(defaults.request_bytes_max),
        response_bytes_max: size_limit(flags.max_recv_bytes).unwrap_or(defaults.response_bytes_max),
        token: non_empty(flags.auth_jwt_token.clone()),
        security: flags.security()?,
        user: flags.credentials()?,
    })
}

/// Creates the client, and authenticates if a user is configured.
async fn connect(config: Config) -> Result<Client, Failure> {
    let client = Client::new(config).map_err(connection_failure)?;
    client.log_in().await.map_err(connection_failure)?;
    Ok(client)
}

fn connection_failure(error: ClientError) -> Failure {
    match error {
        ClientError::NoEndpoints => {
            Failure::new(Exit::Connection, "etcdclient: no available endpoints")
        }
        error => Failure::new(Exit::Connection, describe_error(&error)),
    }
}
