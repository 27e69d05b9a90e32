//! Global flags, their `ETCDCTL_*` environment variables, and the client session built from them.
//!
//! As in etcdctl, setting both a flag and its variable is a fatal error, and a variable with an
//! invalid value is ignored.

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
        let empty = |(name, file): &(&str, &Option<String>)| {
            (file.as_deref() == Some(""))
                .then(|| format!("empty string is passed to --{name} option"))
        };
        if let Some(message) = files.iter().find_map(empty) {
            return Err(Failure::arguments(message));
        }
        let is_given = files.iter().any(|(_, file)| file.is_some());
        let is_given = is_given || !self.server_name().is_empty();
        if !is_given && self.insecure_transport && !self.insecure_skip_tls_verify {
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
    async fn resolve_endpoints(
        &self,
        resolver: impl FnOnce() -> SrvResolver,
    ) -> Result<Vec<String>, Failure> {
        if self.discovery_srv.is_empty() {
            return Ok(self.endpoint_list());
        }
        let mut endpoints = Vec::new();
        let mut errors = Vec::new();
        let resolver = resolver();
        for (is_tls, scheme) in [(true, "https"), (false, "http")] {
            let service = service_name("etcd-client", is_tls, &self.discovery_srv_name);
            match resolver.lookup(&service, &self.discovery_srv).await {
                Ok(records) => endpoints.extend(
                    records
                        .iter()
                        .map(|record| format!("{scheme}://{}:{}", record.host, record.port)),
                ),
                Err(error) => errors.push(error.to_string()),
            }
        }
        if let [secure, plain] = &errors[..] {
            let message = format!("dns lookup errors: {secure} and {plain}");
            return Err(Failure::general(message));
        }
        if !self.insecure_discovery {
            endpoints.retain(|endpoint| {
                let is_plain = endpoint.starts_with("http://");
                if is_plain {
                    print_stderr(format_args!(
                        "ignoring discovered insecure endpoint {endpoint:?}"
                    ));
                }
                !is_plain
            });
        }
        if endpoints.is_empty() {
            endpoints = self.endpoint_list();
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
    pub(crate) certificates: CertificateFiles,
}

/// The certificate files in use, each with its flag.
pub(crate) type CertificateFiles = Vec<(&'static str, String)>;

fn certificate_files(flags: GlobalFlags) -> CertificateFiles {
    let files = [("--cert", flags.cert), ("--cacert", flags.cacert)].into_iter();
    files.filter_map(|it| Some((it.0, it.1?))).collect()
}

/// Connection settings for a second cluster, the destination of `make-mirror`.
#[derive(Debug)]
pub(crate) struct Destination {
    pub(crate) endpoint: String,
    /// Paths of the client certificate, its key and the CA bundle. An empty path means unset.
    pub(crate) files: [String; 3],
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
        let given = FLAG_NAMES.into_iter().filter(is_given).collect();
        Self {
            flags,
            explicit_flags: given,
        }
    }

    /// Returns the TLS flags and the `--user` flag that were given on the command line, with any
    /// password removed. `check migration` adds these flags to the commands that it suggests, so
    /// that the suggested commands can connect to the same servers.
    pub(crate) fn connection_flags(&self) -> Vec<String> {
        let needed = ["cacert", "cert", "key", "insecure-skip-tls-verify", "user"];
        let given = needed
            .into_iter()
            .filter(|name| self.explicit_flags.contains(name));
        let flag = |name| {
            let value = self.flags.format_value(name);
            let value = match name {
                "user" => value.split(':').next().unwrap_or_default(),
                _ => &value,
            };
            format!("--{name}={value}")
        };
        given.map(flag).collect()
    }

    /// Returns `--command-timeout` only if it was set on the command line, for commands that have
    /// no timeout by default.
    pub(crate) fn explicit_command_timeout(&self) -> Option<Duration> {
        let is_given = self.explicit_flags.contains(&"command-timeout");
        is_given.then_some(self.flags.command_timeout)
    }

    /// Returns `--write-out` only if it was set on the command line.
    pub(crate) fn explicit_format(&self) -> Option<&str> {
        let is_given = self.explicit_flags.contains(&"write-out");
        is_given.then_some(&self.flags.write_out)
    }

    /// Returns the user name from `ETCDCTL_USER` or `--user`, or an empty string if neither is set.
    pub(crate) fn user_name(&self) -> String {
        let user = std::env::var(env_var_name("user")).unwrap_or_else(|_| self.flags.user.clone());
        user.split(':').next().unwrap_or_default().to_owned()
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
        let (flags, printer, config) = self.prepare(timeout, known_variables).await?;
        Ok(Session {
            client: connect(config).await?,
            printer,
            dial_timeout: flags.dial_timeout,
        })
    }

    /// Like [`Context::open`], but does not log in.
    pub(crate) async fn open_for_diagnosis(&self) -> Result<DiagnosisSession, Failure> {
        let (flags, printer, config) = self.prepare(CallTimeout::FromFlag, &[]).await?;
        Ok(DiagnosisSession {
            with_user: Client::new(config.clone()).map_err(connection_failure)?,
            anonymous: Client::new(Config {
                user: None,
                ..config
            })
            .map_err(connection_failure)?,
            printer,
            certificates: certificate_files(flags),
        })
    }

    /// Returns a client without a call timeout. Its login may time out, as without a quorum.
    pub(crate) async fn open_without_quorum(&self) -> Result<(Client, CertificateFiles), Failure> {
        let (flags, _, config) = self.prepare(CallTimeout::Unlimited, &[]).await?;
        let client = Client::new(config).map_err(connection_failure)?;
        match client.log_in().await {
            Err(error) if error.code() != tonic::Code::DeadlineExceeded => {
                Err(connection_failure(error))
            }
            _ => Ok((client, certificate_files(flags))),
        }
    }

    async fn prepare(
        &self,
        timeout: CallTimeout,
        known_variables: &[&str],
    ) -> Result<(GlobalFlags, Printer, Config), Failure> {
        let mut flags = self.flags.clone();
        self.apply_environment(&mut flags, known_variables)?;
        if flags.debug {
            for name in FLAG_NAMES {
                let (variable, value) = (env_var_name(name), flags.format_value(name));
                print_stderr(format_args!("{variable}={value}"));
            }
        }
        let printer = Printer {
            format: Format::parse(&flags.write_out)?,
            is_hex: flags.hex,
            values_only: false,
        };
        let endpoints = flags.resolve_endpoints(SrvResolver::system).await?;
        let config = config(&flags, &endpoints, timeout)?;
        Ok((flags, printer, config))
    }

    /// Creates a client for a second cluster, reusing the global dial timeout, keepalive settings
    /// and message size limits.
    pub(crate) async fn open_destination(
        &self,
        destination: Destination,
    ) -> Result<Client, Failure> {
        let mut flags = self.flags.clone();
        self.apply_environment(&mut flags, &[])?;
        let [cert, key, cacert] = destination
            .files
            .map(|file| Some(file).filter(|file| !file.is_empty()));
        let flags = GlobalFlags {
            cert,
            key,
            cacert,
            insecure_transport: destination.insecure_transport,
            insecure_skip_tls_verify: false,
            discovery_srv: String::new(),
            auth_jwt_token: String::new(),
            user: destination.user,
            password: destination.password,
            ..flags
        };
        let config = config(&flags, &[destination.endpoint], CallTimeout::Unlimited)?;
        connect(config).await
    }

    fn apply_environment(
        &self,
        flags: &mut GlobalFlags,
        known_variables: &[&str],
    ) -> Result<(), Failure> {
        for name in FLAG_NAMES {
            let variable = env_var_name(name);
            let Some(value) = std::env::var_os(&variable) else {
                continue;
            };
            if self.explicit_flags.contains(&name) {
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
        let is_known = |name: &str| {
            FLAG_NAMES.iter().any(|flag| env_var_name(flag) == name)
                || known_variables.contains(&name)
        };
        for (name, value) in std::env::vars_os() {
            let name = name.to_string_lossy();
            if name.starts_with("ETCDCTL_") && !is_known(&name) {
                let value = format!("{name}={}", value.to_string_lossy());
                let message = "unrecognized environment variable";
                log_line("warn", message, "environment-variable", &value);
            }
        }
        Ok(())
    }
}

fn env_var_name(name: &str) -> String {
    format!("ETCDCTL_{}", name.to_uppercase().replace('-', "_"))
}

fn config(flags: &GlobalFlags, texts: &[String], timeout: CallTimeout) -> Result<Config, Failure> {
    let endpoints: Result<Vec<Endpoint>, EndpointError> =
        texts.iter().map(|text| text.parse()).collect();
    let limit = |value: i64, default: usize| match usize::try_from(value) {
        Ok(0) | Err(_) => default,
        Ok(value) => value,
    };
    let defaults = Config::default();
    Ok(Config {
        endpoints: endpoints.map_err(Failure::arguments)?,
        dial_timeout: flags.dial_timeout,
        call_timeout: match timeout {
            CallTimeout::FromFlag => Some(flags.command_timeout),
            CallTimeout::Fixed(time) => Some(time),
            CallTimeout::Unlimited => None,
        },
        keep_alive: Some((flags.keepalive_time, flags.keepalive_timeout)),
        request_bytes_max: limit(flags.max_request_bytes, defaults.request_bytes_max),
        response_bytes_max: limit(flags.max_recv_bytes, defaults.response_bytes_max),
        token: Some(flags.auth_jwt_token.clone()).filter(|token| !token.is_empty()),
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
