<?php
// Runs the hooks with which FreePBX's modules start their daemons. `fwconsole start` does that for root only, and the user asterisk can change
// this code, so root must not run it.
declare(strict_types=1);

const START_COMMAND = 'FreePBX\Console\Command\Start';
// The service `gui` puts it into the status.
const FAILURES = '/run/pbx-ha-fwconsole/failures';

$bootstrap_settings = ['freepbx_auth' => false];
require '/etc/freepbx.conf';

$freepbx = FreePBX::create();
$hooks = $freepbx->Hooks->returnHooksByClassMethod(START_COMMAND, 'postAsteriskHooks');
// The other hooks before Asterisk's start prepare hardware. This one only asks root's own service for the firewall.
if (file_exists('/etc/asterisk/firewall.enabled')) {
    $before = $freepbx->Hooks->returnHooksByClassMethod(START_COMMAND, 'preAsteriskHooks');
    $hooks = array_merge(array_filter($before, fn (array $hook): bool => $hook['module'] === 'Firewall'), $hooks);
}

foreach ($hooks as ['module' => $module, 'method' => $method]) {
    try {
        $freepbx->$module->$method(new Symfony\Component\Console\Output\ConsoleOutput());
    } catch (Throwable $error) {
        // Like fwconsole, it goes on: the other daemons are needed all the same.
        $line = "$module: {$error->getMessage()}\n";
        fwrite(STDERR, $line);
        file_put_contents(FAILURES, $line, FILE_APPEND);
    }
}
