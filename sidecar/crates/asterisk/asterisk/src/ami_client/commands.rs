//! Typed AMI requests: Asterisk's version, CLI commands and reloads.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::super::reloads::UnderWay;
use super::super::responses;
use super::client::Ami;
use super::error::AmiError;

/// A reload waits this long for another one to end.
const RELOAD_BUSY_TIMEOUT: Duration = Duration::from_secs(20);
const RELOAD_BUSY_RETRY: Duration = Duration::from_millis(100);

impl Ami {
    /// Asterisk's version, as `22.10.1` or `20.7-cert6`; empty for a build from git.
    pub async fn version(&self) -> Result<String, AmiError> {
        let response = self.action("CoreSettings", &[]).await?;
        let version = response.message.get("AsteriskVersion").unwrap_or_default();
        // `certified-20.7-cert6`, and earlier `certified/18.9-cert1`.
        if version.starts_with("certified") {
            return Ok(version
                .trim_start_matches(|char: char| !char.is_ascii_digit())
                .into());
        }
        // Packagers append their own: `22.10.1~dfsg+~cs6.17.60671434-1`.
        let number = |char: char| char.is_ascii_digit() || char == '.';
        Ok(version.chars().take_while(|&char| number(char)).collect())
    }

    /// The lines that Asterisk's command line prints for `command`.
    pub async fn command(&self, command: &str) -> Result<Vec<String>, AmiError> {
        let response = self.action("Command", &[("Command", command)]).await?;
        Ok(response.message.all("Output").map(str::to_owned).collect())
    }

    /// Lets every module read its files again; calls are not touched.
    pub async fn reload_all(&self) -> Result<(), AmiError> {
        self.reload(&[]).await
    }

    /// Loads those of the modules that are not running for which `is_wanted` holds, since a reload skips a module that declined to load.
    pub async fn load_stopped_modules(
        &self,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<(), AmiError> {
        let mut pending = responses::modules(&self.command("module show").await?, false);
        pending.retain(|module| is_wanted(module));
        // Asterisk refuses a module whose dependency is not running yet, so each success earns the others another attempt.
        let mut has_progress = true;
        while std::mem::take(&mut has_progress) {
            for module in pending.clone() {
                let load = [("Module", module.as_str()), ("LoadType", "load")];
                let _under_way = UnderWay::begin();
                match self.action("ModuleLoad", &load).await {
                    Err(AmiError::Refused { .. }) => {}
                    Err(error) => return Err(error),
                    Ok(_) => {
                        tracing::info!(module, "a module that did not run was started");
                        has_progress = pending.remove(&module);
                    }
                }
            }
        }
        Ok(())
    }

    /// Reloads only these modules; calls are not affected. After the trunks' files were switched, this registers the trunks (promotion) or drops them
    /// (demotion). Tries every module and returns the first error.
    pub async fn reload_modules(&self, modules: &[&str]) -> Result<(), AmiError> {
        let mut outcome = Ok(());
        for module in modules {
            let answer = self.reload(&[("Module", module)]).await;
            outcome = outcome.and(answer);
        }
        outcome
    }

    /// Asterisk refuses a reload while another is running. The running one may have read the files before they changed, so this one is retried; after
    /// `RELOAD_BUSY_TIMEOUT` the refusal is returned.
    async fn reload(&self, headers: &[(&str, &str)]) -> Result<(), AmiError> {
        let until = Instant::now() + RELOAD_BUSY_TIMEOUT;
        loop {
            let under_way = UnderWay::begin();
            let answer = self.action("Reload", headers).await;
            drop(under_way);
            match answer {
                Err(error) if error.is_reload_under_way() && Instant::now() < until => {
                    sleep(RELOAD_BUSY_RETRY).await;
                }
                answer => return answer.map(drop),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::super::FakeManager;
    use super::*;

    #[tokio::test]
    async fn only_wanted_modules_are_loaded_and_again_after_their_dependency() {
        let loads = AtomicU32::new(0);
        let manager = FakeManager::start(move |action| {
            let answer = if action == "Command" {
                "Response: Success\r\nOutput: cdr_odbc.so A 0 Not Running core\r\nOutput: func_odbc.so B 0 Not Running core\r\n\
                 Output: res_odbc.so C 0 Not Running core\r\n\r\n"
            } else if loads.fetch_add(1, Ordering::Relaxed) == 0 {
                "Response: Error\r\nMessage: Could not load module.\r\n\r\n"
            } else {
                "Response: Success\r\n\r\n"
            };
            answer.to_owned()
        });
        let ami = manager.connect(Duration::from_secs(2)).await;
        let is_wanted = |module: &str| module != "func_odbc.so";
        ami.load_stopped_modules(is_wanted).await.unwrap();
        assert_eq!(manager.received()[1..], ["ModuleLoad"; 3]);
    }

    #[tokio::test]
    async fn a_reload_waits_for_the_end_of_another() {
        let request_count = AtomicU32::new(0);
        let manager = FakeManager::start(move |_| {
            let answer = if request_count.fetch_add(1, Ordering::Relaxed) < 2 {
                "Response: Error\r\nMessage: A reload is in progress\r\n\r\n"
            } else {
                "Response: Success\r\nMessage: Module Reloaded\r\n\r\n"
            };
            answer.to_owned()
        });
        let ami = manager.connect(Duration::from_secs(2)).await;
        ami.reload_all().await.unwrap();
        assert_eq!(manager.received().len(), 3);
    }

    #[tokio::test]
    async fn version_is_read_as_asterisk_and_packagers_write_it() {
        for (written, read) in [
            ("22.10.1~dfsg+~cs6.17.60671434-1", "22.10.1"),
            ("certified-20.7-cert6", "20.7-cert6"),
            ("GIT-master-1a2b3c", ""),
        ] {
            let manager = FakeManager::start(move |_| {
                format!("Response: Success\r\nAsteriskVersion: {written}\r\n\r\n")
            });
            let ami = manager.connect(Duration::from_secs(2)).await;
            assert_eq!(ami.version().await.unwrap(), read);
        }
    }
}
