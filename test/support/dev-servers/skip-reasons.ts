/** Says why a test is skipped: a program that it needs is missing, or the test is for another server. */
import { packageMissing, type ProgramPackage, programPackages } from '../../../src/tools/dev-servers/binaries.ts'
import { mysqld } from '../../../src/tools/dev-servers/mysql.ts'

export type ServerKind = 'redis' | 'postgres' | 'mariadb' | 'memcached' | 'rabbitmq'

const packages = {
  ...programPackages,
  'redis': { programs: ['redis-server'], debianPackage: 'redis-server' },
  'memcached': { programs: ['memcached'], debianPackage: 'memcached' },
  'pgbouncer': { programs: ['pgbouncer'], debianPackage: 'pgbouncer' },
  'haproxy': { programs: ['haproxy'], debianPackage: 'haproxy' },
  'nginx': { programs: ['nginx'], debianPackage: 'nginx' },
  'amqp-publish': { programs: ['amqp-publish'], debianPackage: 'amqp-tools' },
  'openssl': { programs: ['openssl'], debianPackage: 'openssl' },
  'prometheus': { programs: ['prometheus', 'promtool'], debianPackage: 'prometheus' },
  'etcd': { programs: ['etcd', 'etcdctl'], debianPackage: 'etcd-server etcd-client' },
  'kcat': { programs: ['kcat'], debianPackage: 'kcat' },
  'chromium': { programs: ['chromium'], debianPackage: 'chromium' },
} satisfies Record<string, ProgramPackage>

/**
 * Formats the reason for skipping a test. The text goes into the test's name, so that it appears in the summary of the
 * test run. If `CI` is set, throws instead, so that a successful CI run proves that the test ran.
 */
export function skipped(reason: string): string {
  if (process.env['CI'] !== undefined && process.env['CI'] !== '') throw new Error(reason)
  return `skipped: ${reason}`
}

/** Returns the reason for skipping the tests that need this server, or null if the server's programs are installed. */
export function serverMissing(kind: keyof typeof packages): string | null {
  const reason = programMissing(kind)
  return reason === null ? null : skipped(reason)
}

/** Returns a message that names a missing program and the package to install, or null if all programs are installed. */
export const programMissing = (kind: keyof typeof packages): string | null => packageMissing(packages[kind])

/** Returns a suffix for the name of a test that needs this server. It says why the test is skipped, or is empty. */
export const onlyOn = (server: 'MariaDB' | 'MySQL'): string =>
  (server === 'MySQL') === (mysqld() !== null) ? '' : ` (skipped: only on ${server})`
