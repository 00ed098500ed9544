/**
 * Creates and deletes all temporary databases of one test app. Each of the app's databases becomes either a SQLite file
 * in a temporary folder, or a scratch database on a server that the test names.
 *
 * The app's own URLs, pools and files are never opened. Whatever has been created is deleted again, even if a later
 * step fails.
 */
import { rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Definition } from '../../../app/definition.ts'
import { shardsOf, sharesTables } from '../../../app/partitioning.ts'
import { serverDatabaseOf } from '../../../databases/server-database.ts'
import type { DatabaseHandle } from '../../../databases/contract.ts'
import { partitionFolderOf } from '../../../home/sqlite/partition-layout.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { checkBoolean, checkNames } from '../../../std/options/bounds.ts'
import { makeTemporaryFolder } from '../../../std/os/private-files.ts'
import type { ScratchServer, TestDatabase } from './contract.ts'
import { nextScratchName } from './scratch-databases.ts'
import { onServer } from './server-database.ts'
import { inSqliteFile } from './sqlite-file.ts'

interface Options {
  readonly servers?: Readonly<Record<string, string | undefined>> | undefined
  readonly migrate?: ((url: string, name: string) => unknown) | undefined
  readonly onSqlite?: boolean | undefined
  readonly partitions?: boolean | undefined
}

/** The engines are imported on demand, so that a test loads only the client libraries that its app uses. */
const serverEngines: Readonly<Record<string, (url: string) => Promise<ScratchServer>>> = {
  postgres: async (url) => (await import('./postgres-server.ts')).postgresServer(url),
  mysql: async (url) => (await import('./mysql-server.ts')).mysqlServer(url),
}

export class TestDatabases {
  /** The test app's data directory. */
  readonly folder = makeTemporaryFolder(join(tmpdir(), 'headrace-test-'))
  /** The handles that the test app uses in place of the app's own handles. */
  readonly handles: DatabaseHandle[] = []
  /** The replacements for each of the app's databases: one for each partition, or one that has all rows. */
  readonly byName = new Map<string, readonly TestDatabase[]>()
  readonly #drops: (() => Promise<void>)[] = []

  static async create(definition: Definition, options: Options): Promise<TestDatabases> {
    checkOptions(definition, options)
    const databases = new TestDatabases()
    try {
      await databases.#replaceAll(definition, options)
      return databases
    } catch (error) {
      // Ignore errors from the cleanup, so that they don't hide the original error.
      await databases.drop().catch(() => undefined)
      throw error
    }
  }

  /** If one scratch database cannot be dropped, still drops the other databases, and then throws. */
  async drop(): Promise<void> {
    const closed = await Promise.allSettled([...this.byName.values()].flat().map(async (database) => database.close()))
    const dropped = await Promise.allSettled(this.#drops.map((drop) => drop()))
    rmSync(this.folder, { recursive: true, force: true })
    for (const result of [...closed, ...dropped]) if (result.status === 'rejected') throw result.reason
  }

  async #replaceAll(definition: Definition, { servers = {}, migrate, partitions = false }: Options): Promise<void> {
    const count = partitions ? (definition.partitions ?? 1) : 1
    // Handles that refer to the same database also share a scratch database.
    const scratchUrls = new Map<unknown, string>()
    for (const handle of definition.databases) {
      const parts: TestDatabase[] = []
      this.byName.set(handle.name, parts)
      const serverUrl = servers[handle.engine]
      const server = serverUrl === undefined ? undefined : await serverEngines[handle.engine]?.(serverUrl)
      if (server === undefined) {
        for (let index = 0; index < count; index++)
          parts.push(inSqliteFile(handle, count === 1 ? this.folder : partitionFolderOf(this.folder, index)))
        this.handles.push((parts[0] as TestDatabase).handle)
        continue
      }
      const shards = count === 1 ? undefined : shardsOf([handle])
      const urls: string[] = []
      for (const original of shards ?? [handle]) {
        const url = scratchUrls.get(serverDatabaseOf(original)) ?? (await this.#createScratch(server, handle, migrate))
        scratchUrls.set(serverDatabaseOf(original), url)
        urls.push(url)
        parts.push(await onServer(server.handleAt(url, handle), definition))
      }
      this.handles.push((shards && server.shardsAt?.(urls, handle)) ?? (parts[0] as TestDatabase).handle)
    }
  }

  async #createScratch(server: ScratchServer, handle: DatabaseHandle, migrate: Options['migrate']): Promise<string> {
    const name = await nextScratchName(server)
    const url = await server.create(name)
    this.#drops.push(() => server.drop(name))
    // The user's migrations run before Headrace's, because some tools refuse a database that is not empty.
    await migrate?.(url, handle.name)
    return url
  }
}

function checkOptions(
  { databases, partitions: count = 1 }: Definition,
  { servers = {}, migrate, onSqlite = false, partitions = false }: Options,
): void {
  const invalid = (message: string): HeadraceError => new HeadraceError('option-invalid', message)
  if (typeof servers !== 'object' || servers === null)
    throw invalid("The option 'servers' of createTestApp must be an object, such as { postgres: url }.")
  checkNames("The option 'servers' of createTestApp", servers, Object.keys(serverEngines))
  if (migrate !== undefined && typeof migrate !== 'function') throw invalid("The option 'migrate' of createTestApp must be a function.")
  checkBoolean("The option 'partitions' of createTestApp", partitions)
  if (partitions && count > 1 && sharesTables(databases) && servers['postgres'] === undefined)
    throw invalid(
      "The app's partitions share their PostgreSQL tables, which SQLite files cannot do. With partitions: true, pass { servers: { postgres: url } } to createTestApp.",
    )
  const unplaced = databases.find(({ engine }) => engine !== 'sqlite' && servers[engine] === undefined)
  if (unplaced === undefined || onSqlite) return
  const { name, engine } = unplaced
  const withServer = engine in serverEngines ? `Pass { servers: { ${engine}: url } } to run it in a scratch database on that server. ` : ''
  throw invalid(
    `createTestApp has no server for the database '${name}'. ${withServer}Pass { onSqlite: true } if the app's SQL also works on SQLite.`,
  )
}
