/** The engines that `npm run test:newer` installs, and the tests that run on each. */
import path from 'node:path'

const firstOnPath = (bin: string) => ({ PATH: [bin, process.env['PATH']].join(path.delimiter) })

const onRedis = [
  'src/connections/redis',
  'src/components/cache/redis',
  'src/components/cache/tiers',
  'src/components/lock/redis',
  'src/components/lock/differential',
]

/**
 * `tests` lists path filters in the form that `npm test` accepts. `environment` returns the variables that make the
 * tests start the engine that is installed in `bin`.
 */
export const newerEngines = {
  mysql: {
    spec: 'mysql-server=8.4',
    mostlyWaits: false,
    environment: (bin: string) => ({ HEADRACE_MYSQLD: path.join(bin, 'mysqld'), XDG_CACHE_HOME: path.join(bin, '../cache') }),
    tests: [
      'src/connections/mysql',
      'src/databases/mysql',
      'src/components/lock/mysql',
      'src/owner/failures/attribution',
      'src/components/queue/outbox/inbox.ci',
      'test/compatibility/steps/versions',
    ],
  },
  postgres: {
    spec: 'postgresql=18',
    mostlyWaits: false,
    environment: firstOnPath,
    tests: ['src/connections/postgres', 'src/databases/postgres', 'src/components/queue/postgres', 'src/components/lock/postgres'],
  },
  rabbitmq: {
    spec: 'rabbitmq-server=4',
    mostlyWaits: true,
    environment: firstOnPath,
    tests: ['engine', 'consumers', 'interop', 'limits'].map((name) => `src/components/queue/rabbitmq/${name}.`),
  },
  redis: { spec: 'redis-server=8', mostlyWaits: true, environment: firstOnPath, tests: onRedis },
  valkey: { spec: 'valkey-server=9', mostlyWaits: true, environment: firstOnPath, tests: onRedis },
}
