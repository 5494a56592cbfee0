//! Clients without a token hold more connections than the HTTP port takes.

mod extended {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::{Ipv4Addr, SocketAddr, TcpStream};
    use std::time::Duration;

    use pbx_crds::names::{HTTP_PORT, REPORT_STREAM_PATH};
    use pbx_tests::bare_hosts::{BareHosts, BareSettings};
    use pbx_tests::netns::{Host, run_in};
    use pbx_tests::progress::output_of;
    use rustix::process::{Resource, getrlimit, setrlimit};
    use socket2::{Domain, Socket, Type};

    const TIMEOUT: Duration = Duration::from_mins(1);
    /// That of the liveness probe.
    const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
    /// More than the port's 4,096.
    const CROWD: u32 = 4200;
    /// The addresses of a crowd of many machines.
    const NETWORK: &str = "198.18.0.0/16";
    const FIRST: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 1);

    fn request(path: &str) -> String {
        format!("GET {path} HTTP/1.1\r\nHost: pbx\r\n\r\n")
    }

    /// Opens a connection from `host` for each source address and text, and sends that text.
    fn connect(
        host: &Host,
        to: Ipv4Addr,
        clients: impl Iterator<Item = (Ipv4Addr, String)> + Send,
    ) -> Vec<TcpStream> {
        let open = |(from, text): (Ipv4Addr, String)| {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
            socket.bind(&SocketAddr::from((from, 0)).into()).unwrap();
            let to = SocketAddr::from((to, HTTP_PORT));
            socket.connect_timeout(&to.into(), TIMEOUT).unwrap();
            let mut stream = TcpStream::from(socket);
            // The sidecar may close any of them.
            let _ = stream.write_all(text.as_bytes());
            stream
        };
        run_in(&host.path(), || clients.map(open).collect()).unwrap()
    }

    fn open(host: &Host, to: Ipv4Addr, text: String) -> TcpStream {
        connect(host, to, [(Ipv4Addr::UNSPECIFIED, text)].into_iter()).remove(0)
    }

    fn status_line(stream: &TcpStream) -> String {
        stream.set_read_timeout(Some(ANSWER_TIMEOUT)).unwrap();
        let mut line = String::new();
        let read = BufReader::new(stream).read_line(&mut line);
        read.map_or_else(|error| error.to_string(), |_| line.trim().to_owned())
    }

    fn evictions(hosts: &BareHosts, index: usize) -> f64 {
        let name = "pbxha_doors_dropped_total{reason=\"HttpCrowd\"}";
        hosts.metric(index, name).unwrap_or_default()
    }

    #[test]
    fn probes_and_loopback_are_answered_whatever_other_clients_hold_open() {
        let mut files = getrlimit(Resource::Nofile);
        files.current = files.maximum;
        setrlimit(Resource::Nofile, files).unwrap();
        let hosts = BareHosts::start_with(BareSettings {
            clients: 2,
            ..BareSettings::plain("fullPort", 3)
        })
        .unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        let [pbx, other, kubelet] = [active, 3, 4].map(|index| hosts.host(index));
        let gateway = other.address.to_string();
        output_of(
            other
                .command("ip")
                .args(["route", "add", "local", NETWORK, "dev", "lo"]),
        )
        .unwrap();
        output_of(
            pbx.command("ip")
                .args(["route", "add", NETWORK, "via", &gateway]),
        )
        .unwrap();

        let silent: fn(u32) -> String = |_| String::new();
        let slow: fn(u32) -> String = |_| "GET /status HTTP/1.1\r\nHost: ".into();
        let streams: fn(u32) -> String = |number| match number {
            0..64 => request(REPORT_STREAM_PATH),
            _ => request("/v1/events"),
        };
        let local = Ipv4Addr::LOCALHOST;
        for (kind, text) in [("silent", silent), ("slow", slow), ("streams", streams)] {
            for (place, host, to, first, addresses) in [
                ("one address", other, pbx.address, other.address, 1),
                ("many addresses", other, pbx.address, FIRST, CROWD),
                (
                    "kubelet's address",
                    kubelet,
                    pbx.address,
                    kubelet.address,
                    1,
                ),
            ] {
                let from = |number| Ipv4Addr::from_bits(first.to_bits() + number % addresses);
                let before = evictions(&hosts, active);
                let _crowd = connect(host, to, (0..CROWD).map(|it| (from(it), text(it))));
                for (client, to, path) in [
                    (kubelet, pbx.address, "/healthz"),
                    (kubelet, pbx.address, "/readyz"),
                    (pbx, local, "/status"),
                    (pbx, local, REPORT_STREAM_PATH),
                    (pbx, local, "/v1/events"),
                ] {
                    let answer = status_line(&open(client, to, request(path)));
                    assert_eq!(
                        answer, "HTTP/1.1 200 OK",
                        "{path} beside {kind} from {place}"
                    );
                }
                assert!(
                    evictions(&hosts, active) > before,
                    "{kind} from {place} did not fill the port"
                );
            }
        }

        let _crowd = connect(pbx, local, (0..CROWD).map(|_| (local, String::new())));
        for (client, to) in [(kubelet, pbx.address), (pbx, local)] {
            let answer = status_line(&open(client, to, request("/healthz")));
            assert_eq!(answer, "HTTP/1.1 200 OK", "at {to} beside a local crowd");
        }
        assert_eq!(hosts.actives(), [active]);
    }
}
