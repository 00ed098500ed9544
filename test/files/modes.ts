/** Helpers that read file permission modes, and that change the umask or the user for a test. */
import { lstatSync, readdirSync } from 'node:fs'
import { join } from 'node:path'
import { afterTest } from '../support/apps.ts'

export const modeOf = (path: string): string => (lstatSync(path).mode & 0o777).toString(8)

/** Returns the modes of all files and folders below `folder`, keyed by relative path. */
export function modesIn(folder: string): Record<string, string> {
  const names = readdirSync(folder, { recursive: true, encoding: 'utf8' })
  return Object.fromEntries(names.map((name) => [name, modeOf(join(folder, name))]))
}

/** Returns the entries below `folder` that are not private. A private folder has mode 0700, and any other private entry has mode 0600. */
export function notPrivateIn(folder: string): string[] {
  return Object.entries(modesIn(folder))
    .filter(([name, mode]) => mode !== (lstatSync(join(folder, name)).isDirectory() ? '700' : '600'))
    .map(([name, mode]) => `${mode} ${name}`)
}

/** Sets the umask until the end of the test. Processes that the test starts inherit the umask. */
export function useUmask(umask: number): void {
  const before = process.umask(umask)
  afterTest(() => process.umask(before))
}

export const isRoot = process.geteuid?.() === 0
export const asRoot = (name: string): string => (isRoot ? name : `${name} (skipped: only root can act as another user)`)
export const nobody = 65_534

/** Runs `action` with the permissions of another user and group. */
export async function asUser<T>(user: number, group: number, action: () => T | Promise<T>): Promise<T> {
  process.setegid?.(group)
  process.seteuid?.(user)
  try {
    return await action()
  } finally {
    process.seteuid?.(0)
    process.setegid?.(0)
  }
}
