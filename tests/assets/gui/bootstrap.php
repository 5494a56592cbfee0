<?php
// What pbx-ha's start-daemons.php uses of FreePBX: libraries/BMO/Hooks.class.php, and the hook `startFreepbx` in the module core's module.xml.
declare(strict_types=1);

namespace Symfony\Component\Console\Output {
    final class ConsoleOutput
    {
    }
}

namespace {
    use Symfony\Component\Console\Output\ConsoleOutput;

    final class FreePBX
    {
        public static function create(): self
        {
            return new self();
        }

        public function __get(string $module): self
        {
            return $this;
        }

        /** @return list<array{module: string, method: string}> */
        public function returnHooksByClassMethod(string $class, string $method): array
        {
            $isStart = [$class, $method] === ['FreePBX\Console\Command\Start', 'postAsteriskHooks'];
            return $isStart ? [['module' => 'Core', 'method' => 'startFreepbx']] : [];
        }

        public function startFreepbx(ConsoleOutput $output): void
        {
            passthru('/var/www/html/admin/pm2');
        }
    }

    // Like every start of its PHP, this writes to the database (libraries/BMO/View.class.php).
    passthru('bash /var/www/html/admin/bootstrap.sh', $status);
    if ($status !== 0) {
        exit(1);
    }
}
