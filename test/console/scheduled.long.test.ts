/** Searches follow-ups in Chromium, and retries and gives up failing calls. */
import Fastify from 'fastify'
import { expect, onTestFinished, test } from 'vitest'
import { z } from 'zod'
import { signInLink } from '../../src/tools/cli/console/sign-in-link.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { headrace } from '../../src/edge/index.ts'
import { accept, command, defineApp, followUp } from '../../src/entries/index.ts'
import { startForTest, temporaryFolder } from '../support/apps.ts'
import { expectAccessible } from './accessibility.ts'
import { openTab, startBrowser } from './browser.ts'

const missing = serverMissing('chromium')
const browserTest = test.skipIf(missing !== null)
const hourMs = 3_600_000

/** Opens the console of an app in which each order has a timer, and a charge whose first call has failed. */
async function openConsole(orders: readonly string[]) {
  const service = { isDown: true }
  const byOrder = { input: z.object({ order: z.string() }), key: ({ order }: { order: string }) => order }
  const expire = command('order.expire', { ...byOrder, internal: true, run: () => accept() })
  const charge = command('payment.charge', {
    ...byOrder,
    performOptions: { retryBaseMs: hourMs, retryMaxMs: hourMs },
    perform: () => (service.isDown ? Promise.reject(new Error('The provider responded with 503.')) : null),
    run: () => accept(),
  })
  const pay = command('order.pay', {
    ...byOrder,
    run: ({ input }) =>
      accept(null, { send: [followUp(charge, input), followUp(expire, input, { afterMs: hourMs, name: `expire:${input.order}` })] }),
  })
  const app = await startForTest(defineApp({ name: 'shop', commands: [pay, charge, expire], dataDir: temporaryFolder() }))
  for (const order of orders) await app.submit(pay, { order })
  const server = Fastify({ forceCloseConnections: true })
  await server.register(headrace, { app })
  const url = await server.listen({ port: 0, host: '127.0.0.1' })
  const browser = await startBrowser()
  onTestFinished(async () => void (await Promise.all([browser.close(), server.close()])))
  const tab = await openTab(browser, await signInLink({ url }))
  const rows = () => tab.page.locator('.follow-ups tbody tr:not(.reason) td:is(:nth-child(2), :nth-child(3))').allTextContents()
  return { ...tab, app, service, rows }
}

browserTest('finds the follow-ups of a key, also under Commands, and retries and gives up their calls', async () => {
  const hostile = '<img src=x onerror="document.title=1">'
  const { page, visit, faults, app, service, rows } = await openConsole(['A-1', hostile])
  const click = (name: string) => page.getByRole('button', { name, exact: true }).click()
  const polling = { timeout: 30_000 }
  await visit('scheduled')
  await page.getByLabel('Key').fill(hostile)
  await expect.poll(rows, polling).toEqual(['payment.charge', hostile, 'order.expire', hostile])
  await click('Give up')
  expect(await page.getByRole('dialog').textContent()).toContain('The service may have done the work')
  await expectAccessible(page)
  await click('Give up the call')
  await expect.poll(() => app.deadLetters.list(), polling).toHaveLength(1)

  service.isDown = false
  await visit('commands?key=A-1')
  await expect.poll(rows, polling).toEqual(['payment.charge', 'A-1', 'order.expire', 'A-1'])
  await click('Retry now')
  await click('Retry the call')
  await expect.poll(rows, polling).toEqual(['order.expire', 'A-1'])
  expect(faults).toEqual([])
})

browserTest('continues a search by itself until the node has searched everything', async () => {
  const { page, visit, rows } = await openConsole(['A-1', 'A-2'])
  // Each response covers only one number, as if the node had run out of time.
  await page.route('**/api/follow-ups?*', async (route) => {
    const next = Number(new URL(route.request().url()).searchParams.get('after')) + 1
    const whole = (await (await route.fetch()).json()) as { followUps: { number: number }[] }
    await route.fulfill({
      json: { ...whole, followUps: whole.followUps.filter(({ number }) => number <= next), next: next < 12 ? next : null },
    })
  })
  await visit('scheduled?command=order.expire')
  await expect.poll(rows, { timeout: 30_000 }).toEqual(['order.expire', 'A-1', 'order.expire', 'A-2'])
  await page.getByText('Searching').waitFor({ state: 'detached' })
  await page.unrouteAll({ behavior: 'ignoreErrors' })
})
