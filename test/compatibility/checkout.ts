/** Builds a release's commit and runs programs on it. Only the scripts that generate a release's files need the commit. */
import { execFileSync, spawnSync } from 'node:child_process'
import { cpSync, existsSync, mkdirSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { commits, type Release } from './releases.ts'

function build(release: Release, folder: string): void {
  rmSync(folder, { recursive: true, force: true })
  mkdirSync(folder, { recursive: true })
  const archive = execFileSync('git', ['archive', commits[release]], { cwd: join(import.meta.dirname, '../..'), maxBuffer: 2 ** 30 })
  execFileSync('tar', ['x', '-C', folder], { input: archive })
  execFileSync(process.execPath, ['scripts/setup.mjs'], { cwd: folder, stdio: 'inherit' })
}

/**
 * Extracts, installs and builds a release's commit in a temporary folder, and returns that folder. Its subfolder `stories`
 * is a copy of this directory, so a program there imports the release's build as `headrace`.
 */
export function checkoutOf(release: Release): string {
  const folder = join(tmpdir(), `headrace-release-${release}`)
  if (!existsSync(join(folder, 'dist/cli/main.js'))) build(release, folder)
  cpSync(import.meta.dirname, join(folder, 'stories'), { recursive: true })
  return folder
}

/** Runs Node.js in a checkout, and throws unless the process ends as expected. */
export function runIn(checkout: string, args: readonly string[], environment: object, ends: 'killed' | 'well'): void {
  const { status, signal } = spawnSync(process.execPath, args, { cwd: checkout, env: { ...process.env, ...environment }, stdio: 'inherit' })
  if (ends === 'killed' ? signal !== 'SIGKILL' : status !== 0) throw new Error(`${args.join(' ')} ended with ${signal ?? status}.`)
}
