/** Tests `createTestApp` with the option `partitions`. */
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { errorOf } from '../../../test/support/apps.ts'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { CrossPartition } from '../../owner/follow-ups/cross-partition.ts'
import { accountIn } from '../../../test/support/partitions/bank.ts'
import { holdMs, seats } from '../../../test/support/partitions/seats.ts'
import { pause } from '../../std/async/backoff.ts'
import { createTestApp } from './test-app.ts'

// A test app never opens these.
const [shared, other] = ['postgres://127.0.0.1:1/a', 'postgres://127.0.0.1:1/b']
const events = { topics: { released: {} } }
const [buyer, seat] = [accountIn(0, 2), accountIn(1, 2)]
const name = `hold:${seat}`

async function started(where: Parameters<typeof seats>[0] = null, isOnServer = false) {
  const fixture = seats(where, { events })
  const place = isOnServer ? { servers: { postgres: await newDatabase('postgres') } } : { onSqlite: true }
  const app = await createTestApp(fixture.app, { ...place, partitions: true, now: () => 0 })
  onTestFinished(() => app.stop())
  return { ...fixture, app }
}

for (const [layout, where, isOnServer] of [
  ['SQLite files', null, false],
  ['shared tables', shared, true],
  ['shards', [shared, other], true],
  ['shards that SQLite replaces', [shared, other], false],
] as const) {
  const missing = isOnServer ? serverMissing('postgres') : null
  it.skipIf(missing !== null)(`runs the partitions of an app on ${layout}${skipSuffix(missing)}`, async () => {
    const { app, database, pay, release, isReleased } = await started(where, isOnServer)
    app.replacePerform(release, () => 'replaced')
    await app.submit(pay, { buyer, holds: [seat] })
    await app.advance(holdMs - 1)
    expect(app.outcomes.map(({ command }) => command)).toEqual(['pay', 'hold'])
    await app.advance(1)
    expect(app.outcomes.at(-1)).toMatchObject({ command: 'release', result: 'replaced' })
    expect(app.events).toMatchObject([{ topic: 'released', message: seat }])
    expect(await app.query(isReleased, { seat })).toBe(true)
    const rowsAt = (routingValue: string) => app.database(database, { routingValue }).sql`select seat from release`
    expect([await rowsAt(seat), await rowsAt(buyer)]).toEqual([[{ seat }], where === shared ? [{ seat }] : []])

    await app.submit(pay, { buyer, holds: [seat] })
    await app.advance(0)
    await app.submit(pay, { buyer, cancel: [name] })
    expect(await errorOf(app.advance(0))).toMatchObject({ code: 'cancel-missed' })
    await app.submit(pay, { buyer, cancel: [{ name, routingValue: seat }] })
    await app.advance(0)
    expect((await app.followUps.list()).total).toBe(0)
  })
}

describe('a test app with partitions', () => {
  const unused = Array.from({ length: 50 }, (_, index) => `unused:${index}`)

  it.each(['advance', 'stop'])('fails at %s if any cancel has missed, and names the remedy', async (method) => {
    const { app, hold, pay } = await started()
    await app.submit(hold, { seat })
    await app.submit(pay, { buyer, cancel: [...unused, name] })
    expect(await errorOf(method === 'stop' ? app.stop() : app.advance(holdMs))).toMatchObject({
      code: 'cancel-missed',
      message: expect.stringContaining(`cancel: [{ name: "${name}", routingValue: "${seat}" }]`),
    })
  })

  it('waits in advance for a follow-up whose delivery is slow', async () => {
    const { app, pay } = await started()
    const slow = vi.spyOn(CrossPartition.prototype, 'receive').mockImplementationOnce(async () => {
      await pause(100)
      throw new Error('The page was lost.')
    })
    onTestFinished(() => slow.mockRestore())
    await app.submit(pay, { buyer, holds: [seat] })
    await app.advance(0)
    expect(app.outcomes.map(({ command }) => command)).toEqual(['pay', 'hold'])
  })

  it('does not blame a cancel for a follow-up that is sent right after it', async () => {
    const { app, hold, pay } = await started()
    await app.submit(pay, { buyer, cancel: [...unused, name] })
    await app.submit(hold, { seat })
    await expect(app.advance(0)).resolves.toBeUndefined()
  })

  it('refuses what it cannot do, and names the remedy', async () => {
    const { app, database } = await started()
    expect(() => app.database(database)).toThrow(/Each partition has its own database 'seats'.*routingValue/)
    await expect(started(shared)).rejects.toThrow(/share their PostgreSQL tables.*servers/)
    await expect(createTestApp(seats(null).app, { partitions: 2 as never })).rejects.toMatchObject({ code: 'option-invalid' })
  })
})
