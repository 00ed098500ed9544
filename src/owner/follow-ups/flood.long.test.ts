/** Tests that callers are served while a very large number of timers is due. */
import { expect, test } from 'vitest'
import { forHomes, minute, ScriptApp } from '../../../test/support/owner/follow-ups/script-app.ts'

const perCommand = 20_000
const timers = 60_000

forHomes(['sqlite', 'postgres'], (home) => {
  test(`${timers} timers that are due at once are applied once, and no caller waits for more than a few batches`, {
    timeout: 900_000,
  }, async () => {
    const script = await ScriptApp.start(home, { statementTimeoutMs: 60_000 })
    for (let sent = 0; sent < timers; sent += perCommand)
      await script.submit({ tag: `${sent}`, many: { count: perCommand, afterMs: minute } })
    await script.restart({ statementTimeoutMs: 60_000 })
    script.time += minute
    const counts = async () => (await script.app.status()).counts
    let callers = 0
    for (let left = timers; left > 0; callers++) {
      expect((await script.submit({ tag: 'caller', key: 'k0' })).status).toBe('committed')
      const before = left
      left = (await counts()).followUps as number
      expect(before - left).toBeLessThanOrEqual(4 * 256)
    }
    expect(await counts()).toMatchObject({ outcomes: timers + timers / perCommand + callers, dead: 0, waiting: 0 })
  })
})
