/** Tests a node whose only database is PostgreSQL. Such a node must store nothing on its local disk. */
import { existsSync, readdirSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect, test } from 'vitest'
import { post, startNode } from '../cli/headrace.ts'
import { postgres } from '../../src/entries/postgres.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { skipSuffix } from '../crash/disk.ts'
import { newDatabase } from '../support/shared-servers.ts'
import { temporaryFolder } from '../support/apps.ts'

const app = fileURLToPath(new URL('postgres-app.mjs', import.meta.url))
const schema = 'create table if not exists note (id text primary key, n bigint not null)'

const missing = serverMissing('postgres')
const name = `a container that starts on an empty disk continues where the previous container stopped or was killed${skipSuffix(missing)}`

test.skipIf(missing !== null)(name, async ({ onTestFinished }) => {
  const url = await newDatabase('postgres')
  const participant = await postgres('notes', { url, schema }).connect()
  await participant.migrate()
  onTestFinished(() => participant.close())
  const bodies: unknown[] = []
  for (const [place, end] of (['SIGKILL', 'SIGTERM', 'SIGKILL'] as const).entries()) {
    const dataDir = join(temporaryFolder(), 'data')
    const node = await startNode(app, dataDir, [], { environment: { NOTES_URL: url } })
    onTestFinished(async () => void (await node.stop('SIGKILL')))
    const { status, body } = await post(node.url, 'note.add', 'first', {})
    expect(status).toBe(200)
    bodies.push(body)
    expect(await post(node.url, 'note.add', `more-${place}`, {})).toMatchObject({ status: 200 })
    expect(existsSync(dataDir) ? readdirSync(dataDir) : []).toEqual([])
    await node.stop(end)
  }
  expect(bodies).toEqual([bodies[0], bodies[0], bodies[0]])
  expect((await participant.reader.sql`select id from note order by n`).map(({ id }) => id)).toEqual([
    'first',
    'more-0',
    'more-1',
    'more-2',
  ])
})
