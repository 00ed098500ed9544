/** Finds the server programs that are installed on this machine, and names the package to install for a missing one. */
import { accessSync, constants, readdirSync } from 'node:fs'
import { delimiter, join } from 'node:path'
import { mysqld } from './mysql.ts'

export interface ProgramPackage {
  readonly programs: readonly string[]
  readonly debianPackage: string
}

export const programPackages = {
  postgres: { programs: ['postgres', 'initdb'], debianPackage: 'postgresql' },
  mariadb: { programs: ['mariadbd', 'mariadb-install-db'], debianPackage: 'mariadb-server' },
  rabbitmq: { programs: ['rabbitmq-server', 'rabbitmqctl', 'epmd'], debianPackage: 'rabbitmq-server' },
  java: { programs: ['java'], debianPackage: 'default-jre-headless' },
  maven: { programs: ['mvn'], debianPackage: 'maven' },
} satisfies Record<string, ProgramPackage>

/** Returns a message that names a missing program and the package to install, or null if all programs are installed. */
export function packageMissing(needed: ProgramPackage): string | null {
  // HEADRACE_MYSQLD explicitly selects a MySQL program. If that program is missing, its tests must fail instead of being skipped.
  if (needed === programPackages.mariadb && mysqld() !== null) return null
  const absent = needed.programs.find((program) => findProgram(program) === null)
  return absent === undefined ? null : `${absent} not found; on Debian: apt-get install ${needed.debianPackage}`
}

export const programMissing = (kind: keyof typeof programPackages): string | null => packageMissing(programPackages[kind])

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
