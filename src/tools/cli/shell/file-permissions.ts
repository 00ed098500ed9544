/**
 * Checks read permissions. Headrace's files are private to the user who created them. Any other user must get a
 * permission error, and not a message that the files are missing or damaged.
 */
import { accessSync, constants, readdirSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { fieldOf } from '../../../std/errors/thrown-values.ts'
import { CliError, exitCodes } from './exit-codes.ts'

/** Throws 'data-unreadable' if the current user has no permission to read the file or folder. */
export function requireReadable(path: string): void {
  if (!isAccessDenied(path)) return
  throw new CliError(
    exitCodes.unavailable,
    'data-unreadable',
    `This user may not read ${path}.`,
    'Run the command as the user who owns it.',
  )
}

/** Like `requireReadable`, but if the path is a folder, also checks each SQLite file in the folder. */
export function requireReadableData(path: string): void {
  requireReadable(path)
  if (statSync(path, { throwIfNoEntry: false })?.isDirectory() !== true) return
  for (const name of readdirSync(path)) if (name.endsWith('.sqlite')) requireReadable(join(path, name))
}

function isAccessDenied(path: string): boolean {
  try {
    accessSync(path, constants.R_OK)
    return false
  } catch (error) {
    return fieldOf(error, 'code') === 'EACCES'
  }
}
