/** Uses the console in Chromium, as an operator would, on a running app that has problems. */
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import type { Browser, BrowserContextOptions, Page } from 'playwright-core'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { signInLink } from '../../src/tools/cli/console/sign-in-link.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { expectAccessible } from './accessibility.ts'
import { openTab, screens, startBrowser, type Tab } from './browser.ts'
import { type Shop, startShop } from './shop.ts'

const missing = serverMissing('chromium')
const hostile = '<img src=x onerror="document.title=1">'

describe.skipIf(missing !== null)(`the console in Chromium${missing === null ? '' : ` (${missing})`}`, () => {
  let browser: Browser
  beforeAll(async () => {
    browser = await startBrowser()
  })
  afterAll(() => browser.close())

  async function open(link: string, options?: BrowserContextOptions): Promise<Tab> {
    const tab = await openTab(browser, link, options)
    onTestFinished(async () => {
      await tab.page.context().close()
      expect(tab.faults).toEqual([])
    })
    return tab
  }

  async function openShop({
    hasProblems = false,
    ...options
  }: BrowserContextOptions & { hasProblems?: boolean } = {}): Promise<Tab & Shop> {
    const shop = await startShop({ prefix: '/hr' })
    onTestFinished(() => shop.close())
    if (hasProblems) await shop.causeProblems()
    return { ...shop, ...(await open(await signInLink(shop), options)) }
  }

  const see = (page: Page, text: string | RegExp): Promise<void> => page.getByText(text).filter({ visible: true }).first().waitFor()
  const button = (page: Page, name: string) => page.getByRole('button', { name, exact: true })
  const card = (page: Page, title: string) => page.locator('section', { has: page.getByRole('heading', { name: title }) })
  const confirm = (page: Page, label: string) => page.getByRole('dialog').getByRole('button', { name: label }).click()

  test.each([
    ['light', 'wide'],
    ['dark', 'narrow'],
  ] as const)('shows every page accessibly in %s on a %s screen, and hostile text as text', async (colorScheme, screen) => {
    const { page, visit, app, buy, refund } = await openShop({ hasProblems: true, colorScheme, viewport: screens[screen] })
    await app.submit(buy, { sku: hostile, quantity: 9, shipping: 'express', note: 'x'.repeat(500) }, { id: '<b>bold</b>' })
    await app.submit(refund, { wallet: hostile, cents: 1 }).catch(() => {})
    const pages = {
      '': ['Dead messages', 'Parked sagas', hostile, 'web-1'],
      commands: ['<b>bold</b>', 'refund-2210'],
      [`commands?ref=${encodeURIComponent('order.buy/default/<b>bold</b>')}`]: [hostile, 'Rejected with limit-reached'],
      attention: [hostile, 'acquirer maintenance', 'SMTP: 421', 'The carrier responded'],
      scheduled: ['nightly-report', 'order.expire'],
      api: ['Printed on the delivery slip'],
    }

    for (const [route, texts] of Object.entries(pages)) {
      await visit(route)
      await page.reload()
      for (const text of texts) await see(page, text)
      await expectAccessible(page)
      expect(await page.locator('main img, main b:text-is("bold")').count()).toBe(0)
    }
    expect(await page.locator('html').getAttribute('data-theme')).toBe(colorScheme)
  })

  test('says so on each page when there is nothing to show, and when the node is gone', async () => {
    const { page, visit, server } = await openShop()
    const empty = {
      '': 'All is well',
      commands: 'No commands yet',
      attention: 'Nothing has failed permanently',
      scheduled: 'No follow-ups are waiting',
    }
    for (const [route, text] of Object.entries({ ...empty, 'commands?ref=order.buy/default/x': 'is not stored', x: 'no such page' })) {
      await visit(route)
      await see(page, text)
    }
    await visit('')
    await see(page, 'All is well')
    await server.close()

    await page.getByText('All is well').waitFor({ state: 'detached' })
    for (const route of Object.keys(empty)) {
      await visit(route)
      await see(page, /The node does not respond/)
    }
  })

  test('draws the rate of a running app, and leads from a hot key to its commands', async () => {
    const { page, app, buy } = await openShop()
    const rate = card(page, 'Commands a second').locator('strong')
    await expect
      .poll(async () => {
        await app.submit(buy, { sku: 'tea', quantity: 1, shipping: 'standard' })
        return Number(await rate.textContent())
      })
      .toBeGreaterThan(0)
    for (const quantity of [1, 2]) await app.submit(buy, { sku: 'cake', quantity, shipping: 'standard' })

    await card(page, 'Hottest keys').getByRole('link', { name: 'cake' }).click()
    await expect.poll(() => page.locator('.commands tbody tr').count()).toBe(2)
  })

  test('shows the watchers of a query and their lag', async () => {
    const { page, url, app, buy } = await openShop({ viewport: screens.narrow })
    const watch = (sku: string) => fetch(`${url}/queries/stock.sold?sku=${sku}`, { headers: { accept: 'text/event-stream' } })
    const streams = await Promise.all(['tea', 'tea', 'cake'].map(watch))
    await app.submit(buy, { sku: 'tea', quantity: 1, shipping: 'standard' })
    await page.reload()

    const cells = card(page, 'Watchers on this node').getByRole('cell')
    await expect.poll(() => cells.allTextContents()).toEqual(['stock.sold', '3', expect.stringMatching(/\d [µm]?s$/)])
    await expectAccessible(page)
    for (const { body } of streams) await body?.cancel()
  })

  test('finds an order by its pasted id, and follows it to the reason why its payment failed', async () => {
    const { page } = await openShop({ hasProblems: true })
    await page.getByRole('link', { name: 'Commands' }).click()
    await page.getByLabel('Id', { exact: true }).fill(' pay-A-1047 ')
    await expect.poll(() => page.locator('tbody tr').count()).toBe(1)
    await page.getByRole('link', { name: 'pay-A-1047' }).click()
    await see(page, /Due in (29|30) min/)
    await page.getByRole('alert').getByRole('link', { name: 'payment.charge' }).click()

    await see(page, 'Call 3 of perform failed')
    expect(await page.getByRole('alert').textContent()).toContain('acquirer maintenance')
    expect(await card(page, 'Timeline').textContent()).toMatch(/follow-up of order.pay.*Call 1.*Call 2.*Call 3.*dead letter/s)
  })

  test('redrives one dead letter from its page by keyboard, and only after the confirmation', async () => {
    const { page, visit, app, outage } = await openShop({ hasProblems: true })
    outage.isOn = false
    await visit('commands?ref=wallet.refund/default/refund-2210')
    await button(page, 'Redrive').press('Enter')
    await page.getByRole('dialog').waitFor()
    await expectAccessible(page)
    await page.keyboard.press('Escape')
    await page.getByRole('dialog').waitFor({ state: 'detached' })
    expect(await app.deadLetters.list()).toHaveLength(3)

    for (const key of ['Enter', 'Tab', 'Enter']) {
      await page.keyboard.press(key)
      if (key === 'Enter') await page.getByRole('dialog').or(page.getByText('Redrove')).first().waitFor()
    }
    await see(page, 'Redrove 1 dead letter.')
    await page.getByRole('heading', { name: 'wallet.refund committed' }).waitFor()
  })

  test('repairs everything that needs attention by clicks, until all is well', async () => {
    const { page, outage } = await openShop({ hasProblems: true })
    outage.isOn = false
    await page.getByRole('link', { name: 'Review dead letters' }).click()

    await page.getByLabel('Select all 3').check()
    await button(page, 'Redrive 3 selected').click()
    await confirm(page, 'Redrive')
    await see(page, 'Redrove 3 dead letters.')
    for (const [title, label] of [
      ['Dead messages', 'Drop'],
      ['Parked sagas', 'Redrive'],
    ] as const) {
      await card(page, title).getByRole('button', { name: label }).click()
      await confirm(page, label)
      await card(page, title).waitFor({ state: 'detached' })
    }

    await see(page, 'Nothing has failed permanently')
    await page.getByRole('link', { name: 'the overview' }).click()
    await see(page, 'All is well')
  })

  test('leads from a key that is still being retried to its waiting command', async () => {
    const { page, app, restock } = await openShop()
    app.submit(restock, { sku: 'cap-navy' }, { id: 'restock-1' }).catch(() => {})
    await see(page, 'After its last attempt, the command becomes a dead letter.')
    await page.getByRole('link', { name: 'Review blocked keys' }).click()
    await see(page, 'restock-1')
  })

  test('narrows many dead letters to one cause, and drops all of those', async () => {
    const { page, visit, app, refund } = await openShop({ hasProblems: true })
    await Promise.allSettled(Array.from({ length: 14 }, (_, index) => app.submit(refund, { wallet: `w${index}`, cents: 1 })))
    await visit('attention')
    const letters = card(page, 'Dead letters')
    await letters.getByRole('button', { name: '15 × wallet.refund' }).click()
    await expectAccessible(page)
    await letters.getByLabel('Select these 15').check()
    await button(page, 'Drop 15 selected').click()
    await confirm(page, 'Drop')

    await see(page, 'Dropped 15 dead letters.')
    expect((await app.deadLetters.list()).map(({ command }) => command)).toEqual(['payment.charge', 'payment.charge'])
  })

  test('finds a command by its key in the field for ids, and by the name that the log prints', async () => {
    const { page, visit, app, buy } = await openShop()
    for (const sku of ['tea', 'cake']) await app.submit(buy, { sku, quantity: 1, shipping: 'standard' }, { id: `order-${sku}` })
    await visit('commands')

    for (const [text, id] of Object.entries({ tea: 'order-tea', 'order.buy/default/order-cake': 'order-cake' })) {
      await page.getByLabel('Id', { exact: true }).fill(text)
      await expect.poll(() => page.locator('tbody a').allTextContents()).toEqual([id])
    }
  })

  test('says so when the node stops responding, and recovers by itself', async () => {
    const { page, pause } = await openShop()
    await see(page, 'All is well')
    const resume = pause()
    await see(page, 'The node has not responded since')
    await page.getByText('All is well').waitFor({ state: 'detached' })
    resume()
    await see(page, 'All is well')
  })

  test("shows the schedules in the operator's time zone, and cancels a follow-up", async () => {
    const { page, visit, app, pay } = await openShop({ timezoneId: 'Asia/Tokyo' })
    await app.submit(pay, { order: 'A-1' })
    await visit('scheduled')
    expect(await page.locator('li', { hasText: 'nightly-report' }).textContent()).toMatch(/(Today|Tomorrow) 12:00/)

    await page.locator('tr', { hasText: 'expire:A-1' }).getByRole('button', { name: 'Cancel' }).click()
    await confirm(page, 'Cancel the follow-up')
    await see(page, 'No follow-ups are waiting')
  })

  test('sends a form, marks the field that the schema refuses, and shows a curl command that works', async () => {
    const { page, visit, app, sold } = await openShop()
    const sku = `it's "tea" $HOME`
    await visit('api?command=order.buy')
    await page.getByLabel('sku').fill(sku)
    await page.getByLabel('quantity').fill('0')
    await button(page, 'Send command').click()
    await see(page, '400 input-invalid')
    expect(await page.getByLabel('quantity').getAttribute('aria-invalid')).toBe('true')

    await page.getByLabel('quantity').fill('2')
    await page.getByLabel('quantity').press('Enter')
    await see(page, '200 committed')
    const code = card(page, 'The same call in code').locator('pre')
    // The shell function prints the arguments that curl would get, so that the test needs no curl.
    const { stdout } = await promisify(execFile)('sh', ['-c', `curl() { printf '%s\\n' "$@"; }; ${await code.textContent()}`])
    const [url = '', , id = '', , type = '', , body = ''] = stdout.split('\n')
    await fetch(url, { method: 'POST', body, headers: [id, type].map((header) => header.split(': ') as [string, string]) })
    expect(await app.query(sold, { sku })).toEqual({ units: 4 })
    await button(page, 'headrace/client').click()
    expect(await code.textContent()).toContain(`client.order.buy(\n  { sku: ${JSON.stringify(sku)}, quantity: 2, shipping: 'standard' },`)

    await page.getByRole('link', { name: 'Find this command' }).click()
    await page.locator('.commands tbody tr').waitFor()
    await page.goBack()
    expect(await page.getByLabel('sku').inputValue()).toBe(sku)
    await page.getByRole('link', { name: 'stock.sold' }).click()
    await button(page, 'Run query').waitFor()
    await page.getByLabel('sku').fill(sku)
    await button(page, 'Run query').click()
    await see(page, /"units": 4/)
  })

  test('shows nothing without the key, signs in with the token, and keeps no secret in the address or the storage', async () => {
    const token = 'a-token-of-some-length'
    const shop = await startShop({ console: { token } })
    onTestFinished(() => shop.close())
    const { page } = await open(`${shop.url}/console/#ticket=1.stale`)
    await see(page, 'This link has expired')
    await expectAccessible(page)
    await page.getByLabel('admin token').fill('not-the-token')
    await button(page, 'Sign in').click()
    await see(page, "not this node's admin token")
    expect(await page.content()).not.toContain('web-1')

    await page.getByLabel('admin token').fill(` ${token} `)
    await button(page, 'Sign in').click()
    await see(page, 'All is well')
    expect(`${page.url()} ${await page.evaluate('JSON.stringify(localStorage)')}`).not.toMatch(/ticket|a-token/)
    await button(page, 'Sign out').click()
    await page.reload()
    await see(page, 'Sign in to Headrace')
  })
})
