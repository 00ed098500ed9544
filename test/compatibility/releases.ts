/** The releases. Each has a folder here with the files that its build generated. Tests need only those files, never the commit. */
import { execFileSync } from 'node:child_process'
import { existsSync, mkdirSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'

const commits = { '0.1.0': '81a1c7f', '0.2.0': '65c8e7d', '0.3.0': 'a02cf73' } as const

export type Release = keyof typeof commits
export const releases = Object.keys(commits) as readonly Release[]

/** This release and all later releases. */
export const releasesSince = (first: Release): readonly Release[] => releases.slice(releases.indexOf(first))

/** The schema in which a release creates Headrace's tables in PostgreSQL. */
export const schemaOf = (release: Release): string => (releasesSince('0.3.0').includes(release) ? 'headrace' : 'public')

/** The table in PostgreSQL that a prepared branch of a release has locked. */
export const epochTableOf = (release: Release): string =>
  `${schemaOf(release)}.${release === '0.1.0' ? 'headrace_partition' : 'headrace_epoch'}`

/** The name of the coordinator in a release's `parts/transactions`. The stored transaction ids begin with this name. */
export const deploymentOf = (release: Release): string => `r${commits[release]}`

/** For the scripts that make the files: a folder with the commit, installed and built. Programs inside of it import that build as `headrace`. */
export function checkoutOf(release: Release): string {
  const folder = join(tmpdir(), `headrace-release-${release}`)
  if (existsSync(join(folder, 'dist/index.js'))) return folder
  rmSync(folder, { recursive: true, force: true })
  mkdirSync(folder, { recursive: true })
  const archive = execFileSync('git', ['archive', commits[release]], { cwd: join(import.meta.dirname, '../..'), maxBuffer: 2 ** 30 })
  execFileSync('tar', ['x', '-C', folder], { input: archive })
  execFileSync(process.execPath, ['scripts/setup.mjs'], { cwd: folder, stdio: 'inherit' })
  return folder
}
