/**
 * Provides real Prisma clients for the tests. Prisma is too large for a development dependency, so npm installs it once
 * into `~/.cache/headrace-tests`. The generated clients are cached there too.
 */
import { execFile } from 'node:child_process'
import { createHash } from 'node:crypto'
import { existsSync, mkdirSync, mkdtempSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { installingEnvironment } from '../../certificate-authorities.ts'
import { testCacheFolder } from '../../../../src/tools/dev-servers/cache-folder.ts'

const version = '7.10.1'
const packages = ['prisma', '@prisma/client', '@prisma/adapter-pg', '@prisma/adapter-mariadb', '@prisma/adapter-libsql']
export const installMsMax = 400_000

/** Creates `parent/name` with `fill`, unless the folder exists. The folder appears only when it is complete. */
async function cachedFolder(parent: string, name: string, fill: (draft: string) => Promise<unknown>): Promise<string> {
  const folder = join(parent, name)
  if (existsSync(folder)) return folder
  mkdirSync(parent, { recursive: true })
  const draft = mkdtempSync(`${folder}-`)
  try {
    await fill(draft)
    renameSync(draft, folder)
  } catch (error) {
    // Another process may have created the same folder in the meantime.
    if (!existsSync(folder)) throw error
  } finally {
    rmSync(draft, { recursive: true, force: true })
  }
  return folder
}

/** Returns a folder whose `index.ts` exports the client for `schema`, and Prisma's own adapter as `Adapter`. */
export async function generateClient(schema: string, adapter: { readonly name: string; readonly from: string }): Promise<string> {
  // Prevent Prisma from downloading its schema engine, which `generate` does not need, and from sending telemetry.
  const env = { ...installingEnvironment(), PRISMA_SCHEMA_ENGINE_BINARY: '/bin/false', CHECKPOINT_DISABLE: '1' }
  const run = (cwd: string, program: string, args: string[]) => promisify(execFile)(program, args, { cwd, env, timeout: installMsMax })
  const installed = await cachedFolder(testCacheFolder(), `prisma-${version}`, (draft) => {
    writeFileSync(join(draft, 'package.json'), '{ "type": "module" }')
    const flags = ['--ignore-scripts', '--no-audit', '--no-fund', '--prefer-offline']
    return run(draft, 'npm', ['install', ...packages.map((name) => `${name}@${version}`), ...flags])
  })
  const index = `export * from './client/client.ts'\nexport { ${adapter.name} as Adapter } from '${adapter.from}'\n`
  const hash = createHash('sha256').update(`${schema}${index}`).digest('hex').slice(0, 16)
  return cachedFolder(installed, `client-${hash}`, (draft) => {
    const generator = 'generator client {\n provider = "prisma-client"\n output = "client"\n importFileExtension = "ts"\n}\n'
    writeFileSync(join(draft, 'schema.prisma'), `${generator}${schema}`)
    writeFileSync(join(draft, 'index.ts'), index)
    return run(draft, process.execPath, [join(installed, 'node_modules/prisma/build/index.js'), 'generate', '--schema', 'schema.prisma'])
  })
}
