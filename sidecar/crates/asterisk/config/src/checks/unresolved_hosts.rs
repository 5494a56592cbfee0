//! The `identify` objects that Asterisk has dropped because their host did not resolve, as its log names them. Pure.

/// A `match` of an `identify`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnresolvedHost {
    /// The name of the object.
    pub identify: String,
    /// The name that did not resolve.
    pub host: String,
}

impl UnresolvedHost {
    /// From the errors of `ip_identify_apply`.
    pub(crate) fn all_in<'a>(log: impl Iterator<Item = (&'a str, &'a str)>) -> Vec<Self> {
        let parse = |(source, message): (&str, &str)| {
            let message = message
                .strip_prefix("Identify '")
                .filter(|_| source == "res_pjsip_endpoint_identifier_ip.c")?;
            let (identify, rest) =
                message.split_once("' failed when adding resolution results of '")?;
            Some(Self {
                identify: identify.into(),
                host: rest.split(['\'', ':']).next()?.into(),
            })
        };
        let mut found: Vec<Self> = log.filter_map(parse).collect();
        found.dedup();
        found
    }

    /// For the status.
    pub fn message(&self, node: &str) -> String {
        let Self { identify, host } = self;
        format!(
            "Asterisk on {node} could not resolve {host:.100}, and so does not recognise the calls of the identify {identify:.100}: correct the name \
             or that node's DNS, and restart that Asterisk if this stays"
        )
    }
}
