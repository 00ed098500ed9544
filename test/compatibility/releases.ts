/** The released commits. Each has a folder here with what was made with it once. Tests need only those files, never the commit. */
import { execFileSync } from 'node:child_process'
import { existsSync, mkdirSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'

export const releases = ['81a1c7f', '65c8e7d'] as const
export type Release = (typeof releases)[number]

/** For the scripts that make the files: a folder with the commit, installed and built. Programs inside of it import that build as `headrace`. */
export function checkoutOf(release: Release): string {
  const folder = join(tmpdir(), `headrace-release-${release}`)
  if (existsSync(join(folder, 'dist/index.js'))) return folder
  rmSync(folder, { recursive: true, force: true })
  mkdirSync(folder, { recursive: true })
  const archive = execFileSync('git', ['archive', release], { cwd: join(import.meta.dirname, '../..'), maxBuffer: 2 ** 30 })
  execFileSync('tar', ['x', '-C', folder], { input: archive })
  execFileSync(process.execPath, ['scripts/setup.mjs'], { cwd: folder, stdio: 'inherit' })
  return folder
}
