//! Addresses as people write them by mistake, with a secret in each place.

/// A secret, and an address that contains it.
#[derive(Debug)]
pub struct Address {
    /// The secret.
    pub secret: &'static str,
    /// The address that contains it.
    pub text: String,
}

impl Address {
    /// Returns a part of the secret that `shown` contains.
    pub fn found_in(&self, shown: &str) -> Option<&'static str> {
        let shown = shown.to_lowercase();
        let ends = self
            .secret
            .char_indices()
            .map(|(at, _)| at)
            .filter_map(|at| self.secret.get(at..at + TELLING));
        ends.into_iter()
            .find(|part| shown.contains(&part.to_lowercase()))
    }
}

/// Returns each form with each secret, as it stands and damaged. All hosts are 127.0.0.1, and no
/// server listens at port 1.
///
/// Some of the addresses are valid. None is left out in which a secret stands where a host belongs.
pub fn addresses_with_secrets() -> Vec<Address> {
    let mut addresses = Vec::new();
    for secret in SECRETS {
        for form in FORMS.lines().filter(|form| !form.is_empty()) {
            let (before, after) = form.split_once("SECRET").unwrap_or((form, ""));
            let middle = secret.len() / 2 + 1;
            let encoded: String = secret.bytes().map(|byte| format!("%{byte:02X}")).collect();
            let plain = format!("{before}{secret}{after}");
            let start = plain.find("127").unwrap_or(0);
            let texts = [
                format!("{before}{encoded}{after}"),
                // Cut in the middle.
                format!("{before}{secret}"),
                format!("{before}{}", &secret[..middle]),
                format!("{secret}{after}"),
                format!("{}{after}", &secret[middle..]),
                plain[start..].to_owned(),
                // As files and forms keep them.
                format!("\"{plain}\""),
                format!("'{plain}"),
                format!("{plain}”"),
                format!("\u{feff}{plain}\r\n"),
                format!("export REDSYNC_NODES={plain}"),
                format!("REDSYNC_NODES: \"{plain}\" # the primary"),
                plain.replace(',', ", "),
                plain.replace(',', " , "),
                plain.replace('@', " @"),
                format!("{plain},"),
                format!("{plain},{plain}"),
                format!("{plain}\n{plain}"),
                format!("redis://127.0.0.1:1,{plain}"),
                format!("{plain} redis://127.0.0.1:1"),
                plain,
            ];
            addresses.extend(texts.into_iter().map(|text| Address { secret, text }));
        }
    }
    addresses.retain(|Address { secret, text }| {
        let hosts = text.split("://").skip(1).map(|rest| {
            rest.split([',', ' ', '"', '\'', '\n'])
                .next()
                .unwrap_or_default()
        });
        !hosts
            .into_iter()
            .any(|host| !host.contains(['@', ':']) && host.len() > 2 && secret.starts_with(host))
    });
    addresses
}

/// A word, a word with digits, a key in base64, and a password that needs percent-encoding.
const SECRETS: [&str; 4] = [
    "kennwort",
    "hunter2hunter2",
    "9gDq+bZ/0hXv8w==",
    "sw:rd/fi?sh#ta@il",
];

/// This many bytes of a secret are no accident.
const TELLING: usize = 5;

const FORMS: &str = "
redis://:SECRET@127.0.0.1:1
redis://ann:SECRET@127.0.0.1:1/0
redis://SECRET@127.0.0.1:1
redis://:SECRET
redis://ann:SECRET
redis://:SECRET@
redis://127.0.0.1:1/SECRET
redis://127.0.0.1:1:SECRET
redis://127.0.0.1:1#SECRET
redis://127.0.0.1:1?password=SECRET
redis://127.0.0.1:1?pasword=SECRET&ssl=true
redis://127.0.0.1:1?SECRET
redis://127.0.0.1:1,password=SECRET
redis://127.0.0.1:1,password=SECRET,ssl=False
redis://127.0.0.1:1 -a SECRET
redis://ann:SECRET@::1:1
valkey://:SECRET@127.0.0.1:1/first
rediss://:SECRET@127.0.0.1:1
rediss://127.0.0.1:1?cert=/no/such.pem&key=SECRET
rediss://127.0.0.1:1?ca=SECRET
rediss://127.0.0.1:1?ca=/no/such.pem,password=SECRET
redis+unix:///no/such.sock?password=SECRET
redis+unix:///no/such.sock?db=0&pass=SECRET
redis+unix:///no/such.sock,password=SECRET
redis+unix:///no/such.sock, password = SECRET
redis+unix:///no/such.sock,auth=SECRET
redis+unix:///no/such.sock -a SECRET
rediss://127.0.0.1:1?ca=/no/such.pem -a SECRET
redis+unix://:SECRET@/no/such.sock
redis+sentinel://:SECRET@127.0.0.1:1,127.0.0.1:1/main
redis+sentinel://127.0.0.1:1/main?sentinel_password=SECRET
redis+sentinel://127.0.0.1:1/main?sentinel_pasword=SECRET
redis+sentinel://127.0.0.1:1/main,password=SECRET
redis+sentinel://ann:SECRET
redis+cluster://:SECRET@127.0.0.1:1,127.0.0.1:1
redis+cluster://127.0.0.1:1,password=SECRET
sqlite:///no/such/locks.db?password=SECRET
sqlite:///no/such/locks.db?mode=SECRET
sqlite:///no/such/locks.db,password=SECRET
sqlite://ann:SECRET@127.0.0.1/locks.db
http://:SECRET@127.0.0.1:1
redis-sentinel://SECRET@127.0.0.1:1#main
redis-sentinel://:SECRET@127.0.0.1:1,127.0.0.1:1/2#main
redis-sentinel://127.0.0.1:1?sentinelMasterId=main&password=SECRET
redis-sentinel://127.0.0.1:1?sentinelPassword=SECRET#main
redis+sentinel://SECRET@127.0.0.1:1/main
redis+cluster://SECRET@127.0.0.1:1
redis+cluster://127.0.0.1:1?password=SECRET&addr=127.0.0.1:1
sentinel://:SECRET@127.0.0.1:1/0
redis://SECRET@127.0.0.1:1?username=ann
redis://ann@127.0.0.1:1?password=SECRET&db=2
redis://:SECRET@127.0.0.1:1?password=other
redis://:other@127.0.0.1:1?auth=SECRET
redis://127.0.0.1:1?auth[]=ann&auth[]=SECRET
redis://127.0.0.1:1?password=a&SECRET=b
redis://127.0.0.1:1?password_file=SECRET
redis://127.0.0.1:1?password=SECRET&password_file=/no/such
redis://127.0.0.1:1?password_file=/no/such,password=SECRET
redis://127.0.0.1:1?db=SECRET
redis://127.0.0.1:1?protocol=SECRET
redis://127.0.0.1:1?timeout=5;password=SECRET
rediss://:SECRET@127.0.0.1:1/#insecure
rediss://127.0.0.1:1?ssl_cert_reqs=SECRET
rediss://127.0.0.1:1?ssl_keyfile=SECRET
rediss://127.0.0.1:1?ssl_password=SECRET
tcp://127.0.0.1:1?password=SECRET
unix://:SECRET@/no/such.sock?db=1
unix://SECRET@/no/such.sock
unix:/no/such.sock?pass=SECRET
redis+socket:///no/such.sock,password=SECRET
127.0.0.1:1,auth=SECRET
reddis://:SECRET@127.0.0.1:1
127.0.0.1:1,password=SECRET,ssl=False,abortConnect=False
127.0.0.1:1,ssl=True,password=SECRET
127.0.0.1:1,pasword=SECRET,ssl=False
127.0.0.1:1,127.0.0.1:1,password=SECRET
127.0.0.1:1,user=ann,password=SECRET
password=SECRET,127.0.0.1:1
Server=127.0.0.1;Port=1;Password=SECRET
-h 127.0.0.1 -p 1 -a SECRET
redis-cli -h 127.0.0.1 -p 1 -a SECRET ping
redis-cli -u redis://:SECRET@127.0.0.1:1
127.0.0.1:1 SECRET
127.0.0.1:1:SECRET
:SECRET@127.0.0.1:1
ann:SECRET@127.0.0.1:1
SECRET@127.0.0.1
SECRET
REDIS_PASSWORD=SECRET
requirepass SECRET
{\"host\": \"127.0.0.1\", \"password\": \"SECRET\"}
";
