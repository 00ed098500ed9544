/** Git does not keep the permissions of stored files, and Headrace warns about files that other users can read. */
import { chmodSync, readdirSync } from 'node:fs'
import { join } from 'node:path'

/** Makes everything in a folder of copied files private to its owner. */
export function makePrivate(folder: string): void {
  for (const entry of readdirSync(folder, { recursive: true, withFileTypes: true }))
    chmodSync(join(entry.parentPath, entry.name), entry.isDirectory() ? 0o700 : 0o600)
}
