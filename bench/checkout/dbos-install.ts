/** Installs DBOS into .cache on first use, so that it stays out of the project's dependencies. */
import { execFile } from 'node:child_process'
import { existsSync } from 'node:fs'
import { mkdir, writeFile } from 'node:fs/promises'
import path from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'

/** DBOS releases its SDK and its data sources together, and their versions must match. */
const dbosVersion = '4.27.6'

export const dbosFolder = fileURLToPath(new URL(`../../.cache/dbos-${dbosVersion}/`, import.meta.url))

export async function installDbos(): Promise<void> {
  // npm writes this file at the end of an installation.
  if (existsSync(path.join(dbosFolder, 'node_modules/.package-lock.json'))) return
  const dependencies = { '@dbos-inc/dbos-sdk': dbosVersion, '@dbos-inc/drizzle-datasource': dbosVersion }
  await mkdir(dbosFolder, { recursive: true })
  await writeFile(path.join(dbosFolder, 'package.json'), JSON.stringify({ private: true, dependencies }))
  await promisify(execFile)('npm', ['install', '--prefix', dbosFolder, '--ignore-scripts', '--no-audit', '--no-fund'], { cwd: dbosFolder })
}
