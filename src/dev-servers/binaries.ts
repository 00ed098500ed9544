/**
 * Which server programs this machine has. A test that needs a missing one is
 * skipped with the name of the package that brings it.
 */
import { accessSync, constants, readdirSync } from 'node:fs'
import { delimiter, join } from 'node:path'
import { mysqld } from './mysql.ts'

export type ServerKind = 'redis' | 'postgres' | 'mariadb' | 'memcached' | 'rabbitmq'

interface ProgramPackage {
  readonly programs: readonly string[]
  readonly debianPackage: string
}

type OtherProgram = 'pgbouncer' | 'amqp-publish' | 'haproxy' | 'nginx' | 'openssl' | 'prometheus' | 'etcd' | 'kcat' | 'java' | 'maven'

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
  'java': { programs: ['java'], debianPackage: 'default-jre-headless' },
  'maven': { programs: ['mvn'], debianPackage: 'maven' },
}

/**
 * Why a test cannot run here, for its name, which the summary of a run repeats.
 * With `CI` set it throws instead, so that a green run means that the test ran.
 */
export function skipped(reason: string): string {
  if (process.env['CI'] !== undefined && process.env['CI'] !== '') throw new Error(reason)
  return `skipped: ${reason}`
}

/** Null when the programs of this server are here; else why its tests are skipped. */
export function serverMissing(kind: keyof typeof programPackages): string | null {
  const reason = programMissing(kind)
  return reason === null ? null : skipped(reason)
}

/** Null when the programs of this server are here; else which are not, and the package to install. */
export function programMissing(kind: keyof typeof programPackages): string | null {
  // Somebody has asked for this program: when it is not there, its tests fail.
  if (kind === 'mariadb' && mysqld() !== null) return null
  const { programs, debianPackage } = programPackages[kind]
  const absent = programs.filter((program) => findProgram(program) === null)
  if (absent.length === 0) return null
  return `${absent[0]} not found; on Debian: apt-get install ${debianPackage}`
}

/** The full path of a program, from PATH or from where Debian keeps it; null when there is none. */
export function findProgram(program: string): string | null {
  const folders = [...(process.env['PATH'] ?? '').split(delimiter), '/usr/sbin', ...postgresFolders()]
  for (const folder of folders) {
    if (folder === '') continue
    const path = join(folder, program)
    try {
      accessSync(path, constants.X_OK)
      return path
    } catch {
      // Not here: look on.
    }
  }
  return null
}

export function programPath(program: string): string {
  const path = findProgram(program)
  if (path === null) throw new Error(`${program} not found on PATH`)
  return path
}

/** Debian keeps initdb and postgres outside of PATH, one folder per version; the newest first. */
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
