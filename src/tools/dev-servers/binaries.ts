/**
 * Finds the server programs that are installed on this machine. A test that needs a missing program is skipped, with a
 * message that names the package to install.
 */
import { accessSync, constants, readdirSync } from 'node:fs'
import { delimiter, join } from 'node:path'
import { mysqld } from './mysql.ts'

export type ServerKind = 'redis' | 'postgres' | 'mariadb' | 'memcached' | 'rabbitmq'

interface ProgramPackage {
  readonly programs: readonly string[]
  readonly debianPackage: string
}

type OtherProgram =
  'pgbouncer' | 'amqp-publish' | 'haproxy' | 'nginx' | 'openssl' | 'prometheus' | 'etcd' | 'kcat' | 'java' | 'maven' | 'chromium'

const programPackages: Readonly<Record<ServerKind | OtherProgram, ProgramPackage>> = {
  redis: { programs: ['redis-server'], debianPackage: 'redis-server' },
  postgres: { programs: ['postgres', 'initdb'], debianPackage: 'postgresql' },
  mariadb: { programs: ['mariadbd', 'mariadb-install-db'], debianPackage: 'mariadb-server' },
  memcached: { programs: ['memcached'], debianPackage: 'memcached' },
  rabbitmq: { programs: ['rabbitmq-server', 'rabbitmqctl', 'epmd'], debianPackage: 'rabbitmq-server' },
  'pgbouncer': { programs: ['pgbouncer'], debianPackage: 'pgbouncer' },
  'haproxy': { programs: ['haproxy'], debianPackage: 'haproxy' },
  'nginx': { programs: ['nginx'], debianPackage: 'nginx' },
  'amqp-publish': { programs: ['amqp-publish'], debianPackage: 'amqp-tools' },
  'openssl': { programs: ['openssl'], debianPackage: 'openssl' },
  'prometheus': { programs: ['prometheus', 'promtool'], debianPackage: 'prometheus' },
  'etcd': { programs: ['etcd', 'etcdctl'], debianPackage: 'etcd-server etcd-client' },
  'kcat': { programs: ['kcat'], debianPackage: 'kcat' },
  'chromium': { programs: ['chromium'], debianPackage: 'chromium' },
  'java': { programs: ['java'], debianPackage: 'default-jre-headless' },
  'maven': { programs: ['mvn'], debianPackage: 'maven' },
}

/**
 * Formats the reason for skipping a test. The text goes into the test's name, so that it appears in the summary of the
 * test run. If `CI` is set, throws instead, so that a successful CI run proves that the test ran.
 */
export function skipped(reason: string): string {
  if (process.env['CI'] !== undefined && process.env['CI'] !== '') throw new Error(reason)
  return `skipped: ${reason}`
}

/** Returns the reason for skipping the tests that need this server, or null if the server's programs are installed. */
export function serverMissing(kind: keyof typeof programPackages): string | null {
  const reason = programMissing(kind)
  return reason === null ? null : skipped(reason)
}

/** Returns a message that names a missing program and the package to install, or null if all programs are installed. */
export function programMissing(kind: keyof typeof programPackages): string | null {
  // HEADRACE_MYSQLD explicitly selects a MySQL program. If that program is missing, its tests must fail instead of being skipped.
  if (kind === 'mariadb' && mysqld() !== null) return null
  const { programs, debianPackage } = programPackages[kind]
  const absent = programs.filter((program) => findProgram(program) === null)
  if (absent.length === 0) return null
  return `${absent[0]} not found; on Debian: apt-get install ${debianPackage}`
}

/** Searches PATH and the folders in which Debian installs servers. */
export function findProgram(program: string): string | null {
  const folders = [...(process.env['PATH'] ?? '').split(delimiter), '/usr/sbin', ...postgresFolders()]
  for (const folder of folders) {
    if (folder === '') continue
    const path = join(folder, program)
    try {
      accessSync(path, constants.X_OK)
      return path
    } catch {
      // Try the next folder.
    }
  }
  return null
}

export function programPath(program: string): string {
  const path = findProgram(program)
  if (path === null) throw new Error(`${program} not found on PATH`)
  return path
}

/** Debian installs `initdb` and `postgres` outside PATH, in one folder per version. The newest version comes first. */
function postgresFolders(): string[] {
  const root = '/usr/lib/postgresql'
  try {
    return readdirSync(root)
      .sort((a, b) => Number(b) - Number(a))
      .map((version) => join(root, version, 'bin'))
  } catch {
    return []
  }
}
