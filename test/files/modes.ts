/** Modes of what is on disk, and the umask and the user of a test. */
import { lstatSync, readdirSync } from 'node:fs'
import { join } from 'node:path'
import { afterTest } from '../support/apps.ts'

export const modeOf = (path: string): string => (lstatSync(path).mode & 0o777).toString(8)

/** Everything below a folder, by its path from there. */
export function modesIn(folder: string): Record<string, string> {
  const names = readdirSync(folder, { recursive: true, encoding: 'utf8' })
  return Object.fromEntries(names.map((name) => [name, modeOf(join(folder, name))]))
}

/** What is not 0700 as a folder, or 0600 as anything else. */
export function notPrivateIn(folder: string): string[] {
  return Object.entries(modesIn(folder))
    .filter(([name, mode]) => mode !== (lstatSync(join(folder, name)).isDirectory() ? '700' : '600'))
    .map(([name, mode]) => `${mode} ${name}`)
}

/** For this test, and the processes that it starts. */
export function useUmask(umask: number): void {
  const before = process.umask(umask)
  afterTest(() => process.umask(before))
}

export const isRoot = process.geteuid?.() === 0
export const asRoot = (name: string): string => (isRoot ? name : `${name} (skipped: only root can act as another user)`)
export const nobody = 65_534

/** Runs `action` with the rights of another user. */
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
