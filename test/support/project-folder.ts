/** Creates a user's project in a temporary folder. */
import { mkdirSync, realpathSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { temporaryFolder } from './apps.ts'

/** The content of each file, by its relative path. An object is written as JSON. */
export type ProjectFiles = Readonly<Record<string, string | object>>

/** Writes the files into a folder, by default a new one, and returns the folder. */
export function writeProject(files: ProjectFiles, folder = realpathSync(temporaryFolder())): string {
  for (const [name, content] of Object.entries(files)) {
    mkdirSync(dirname(join(folder, name)), { recursive: true })
    writeFileSync(join(folder, name), typeof content === 'string' ? content : JSON.stringify(content))
  }
  return folder
}
