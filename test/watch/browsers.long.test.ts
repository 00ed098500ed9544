/**
 * Tests watches in Chromium: the pages of the examples, through nginx as `headrace balance` configures it, and a site
 * that shows the manual's React component.
 */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fastify } from 'fastify'
import type { Browser, Page } from 'playwright-core'
import { build } from 'rolldown'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { z } from 'zod'
import { startNginx } from '../../src/components/balance/nginx/engine.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { headrace } from '../../src/edge/index.ts'
import { accept, command, defineApp, query } from '../../src/entries/index.ts'
import { freePort } from '../../src/std/net/free-port.ts'
import { spawnHeadrace } from '../cli/headrace.ts'
import { expectAccessible } from '../console/accessibility.ts'
import { openTab, screens, startBrowser } from '../console/browser.ts'
import { skipSuffix } from '../crash/disk.ts'
import { root } from '../structure/tree.ts'
import { afterTest, startForTest, temporaryFolder } from '../support/apps.ts'

const missing = serverMissing('chromium') ?? serverMissing('nginx')
const host = '127.0.0.1'

/** Runs the command from the example's README, and puts nginx in front of the server. */
async function startExample(name: string) {
  const [port, nginxPort, servicesPort] = [await freePort(), await freePort(), await freePort()]
  const environment = { HEADRACE_PORT: `${port}`, SERVICES_PORT: `${servicesPort}`, SERVICES_URL: `http://${host}:${servicesPort}` }
  const cwd = temporaryFolder()
  const start = async () => {
    const server = spawnHeadrace(['run', join(root, 'examples', name, 'server.ts')], { environment, cwd })
    const stop = () => {
      server.child.kill()
      return server.ended
    }
    afterTest(stop)
    await server.line(/^Open http/)
    return stop
  }
  const stop = await start()
  const settings = { name, algorithm: 'least-connections', headerBytesMax: 16_384 } as const
  const nginx = await startNginx(settings, { host, port: nginxPort }, [{ host, port, acceptsRequests: true, weight: 1 }])
  afterTest(() => nginx.close())

  /** Keeps the server down until nginx has refused a reconnection of this page. */
  async function restart(page: Page): Promise<void> {
    const [, { code }] = await Promise.all([
      page.waitForResponse((response) => response.url().includes('/queries/') && 'content-length' in response.headers()),
      stop(),
    ])
    expect(code).toBe(0)
    await start()
  }
  return { url: `http://${host}:${nginxPort}`, restart }
}

describe.skipIf(missing !== null)(`two browsers behind nginx${skipSuffix(missing)}`, () => {
  let browsers: [Browser, Browser]
  beforeAll(async () => {
    browsers = await Promise.all([startBrowser(), startBrowser()])
  })
  afterAll(() => Promise.all(browsers.map((browser) => browser.close())))

  async function openBoth(url: string) {
    const [ann, bob] = await Promise.all([
      openTab(browsers[0], `${url}?user=ann`),
      openTab(browsers[1], `${url}?user=bob`, { colorScheme: 'dark', viewport: screens.narrow }),
    ])
    afterTest(() => Promise.all([ann, bob].map(({ page }) => page.context().close())))
    onTestFinished(() => expect([...ann.faults, ...bob.faults]).toEqual([]))
    return { ann: ann.page, bob: bob.page }
  }

  test("see each other's seats with an EventSource, also after a restart", async () => {
    const { url, restart } = await startExample('tickets')
    const { ann, bob } = await openBoth(`${url}/seats/`)
    const button = (page: Page, name: string) => page.getByRole('button', { name, exact: true })

    await button(bob, 'Seat 20, free').focus()
    await button(ann, 'Seat 12, free').click()
    await button(bob, 'Seat 12, held, ann').waitFor()
    await button(ann, 'Pay').click()
    await button(bob, 'Seat 12, sold, ann').waitFor()
    await button(ann, 'Seat 13, free').click()
    await ann.getByRole('alert').getByText('You already have a ticket').waitFor()

    await restart(ann)
    await bob.getByText('Live').waitFor()
    await bob.keyboard.press('Enter')
    await button(ann, 'Seat 20, held, bob').waitFor()
    for (const page of [ann, bob]) await expectAccessible(page)
  })

  test("see each other's messages as text with watch, also after a restart", async () => {
    const { url, restart } = await startExample('chat')
    const { ann, bob } = await openBoth(`${url}/chat/`)
    const messages = (page: Page) => page.getByRole('log').locator('p').allInnerTexts()
    const say = async (page: Page, text: string): Promise<void> => {
      await page.getByRole('textbox').fill(text)
      await page.getByRole('button', { name: 'Send' }).click()
    }
    const markup = `<img src=x onerror="document.title=1"><b>${'ü'.repeat(200)}</b>`

    await say(ann, markup)
    await expect.poll(() => messages(bob)).toEqual([`ann\n${markup}`])

    await restart(ann)
    await say(bob, 'Still here.')
    for (const page of [ann, bob]) {
      await expect.poll(() => messages(page)).toEqual([`ann\n${markup}`, 'bob\nStill here.'])
      await expectAccessible(page)
    }
    for (const path of ['index.js', 'client/..%2Findex.js', 'client/none.js'])
      expect((await fetch(`${url}/headrace/${path}`)).status).toBe(404)
  })
})

/** Bundles a page that renders the manual's component on the server, and hydrates it in strict mode, for three products. */
async function bundlePage(): Promise<string> {
  const blocks = readFileSync(join(root, 'docs/integrate/client.md'), 'utf8').split(/^```.*$/m)
  const input = join(temporaryFolder(), 'page.ts')
  writeFileSync(
    input,
    `import { createClient } from 'headrace/client'
    import { createElement, StrictMode } from 'react'
    import { hydrateRoot } from 'react-dom/client'
    import { renderToString } from 'react-dom/server'
    const client = (window.client = createClient({ urls: '/' }))
    ${blocks.find((block) => block.includes("from 'react'"))}
    const list = (skus) => createElement(StrictMode, {}, ...skus.map((sku) => createElement('p', {}, createElement(Sold, { sku }))))
    const main = document.querySelector('main')
    main.innerHTML = window.rendered = renderToString(list(['tea', 'rum', 'gin']))
    const reactRoot = hydrateRoot(main, list(['tea', 'rum', 'gin']))
    window.show = (skus) => reactRoot.render(list(skus))
    addEventListener('pageshow', ({ persisted }) => (window.wasCached = persisted))`,
  )
  const { output } = await build({
    input,
    platform: 'browser',
    resolve: { alias: { 'headrace/client': join(root, 'dist/bundle/client/index.js') }, modules: [join(root, 'node_modules')] },
    write: false,
  })
  return output[0].code
}

const noChromium = serverMissing('chromium')

describe.skipIf(noChromium !== null)(`a site with three watches on each page, over HTTP/1.1${skipSuffix(noChromium)}`, () => {
  async function openSite() {
    const units = new Map<string, number>()
    const input = z.object({ sku: z.string().length(3) })
    const buy = command('order.buy', {
      input,
      key: ({ sku }) => sku,
      invalidates: ({ sku }) => [sku],
      run({ input: { sku } }) {
        units.set(sku, (units.get(sku) ?? 0) + 1)
        return accept()
      },
    })
    const sold = query('stock.sold', { input, key: ({ sku }) => sku, load: ({ sku }) => units.get(sku) ?? 0 })
    const app = await startForTest(defineApp({ name: 'shop', commands: [buy], queries: [sold], dataDir: temporaryFolder() }))
    const [server, script] = [fastify({ forceCloseConnections: true }), await bundlePage()]
    const streams = { opened: 0, open: 0 }
    server.addHook('onRequest', async ({ url }, { raw }) => {
      if (!url.includes('_shared')) return
      streams.opened += 1
      streams.open += 1
      raw.on('close', () => (streams.open -= 1))
    })
    server.get('/page.js', (_, reply) => reply.type('text/javascript; charset=utf-8').send(script))
    server.get<{ Params: { number: string } }>('/page/:number', ({ params: { number } }, reply) =>
      reply.type('text/html').send(`<a href="${Number(number) + 1}">next</a><main></main><script type="module" src="/page.js"></script>`),
    )
    await server.register(headrace, { app })
    afterTest(() => server.close())
    // Playwright turns the back/forward cache off. A user's browser has it on.
    const browser = await startBrowser({ ignoreDefaultArgs: ['--disable-back-forward-cache'] })
    afterTest(() => browser.close())
    const context = await browser.newContext({ baseURL: await server.listen({ host, port: 0 }) })
    const faults: unknown[] = []
    context.on('weberror', (error) => faults.push(error.error()))
    context.on('console', (message) => message.type() === 'error' && !/^Failed to load/.test(message.text()) && faults.push(message.text()))
    onTestFinished(() => expect(faults).toEqual([]))
    const open = async (): Promise<Page> => {
      const page = await context.newPage()
      await page.goto('/page/1')
      return page
    }
    return { open, streams }
  }

  /** The evaluation fails while the page navigates, and is then repeated. */
  const expectValue = (page: Page, expression: string, value: unknown) =>
    expect.poll(() => page.evaluate(expression), { timeout: 20_000 }).toEqual(value)
  const texts = "[...document.querySelectorAll('p')].map((p) => p.textContent)"
  const expectTea = (page: Page, units: number) => expectValue(page, texts, [`${units} sold`, '0 sold', '0 sold'])
  const buyTea = (page: Page) => page.evaluate("client.order.buy({ sku: 'tea' })")

  test("the manual's React component shows results and refusals, from one stream", async () => {
    const { open, streams } = await openSite()
    const page = await open()
    await expectTea(page, 0)
    expect(await page.evaluate('rendered')).toBe('<p>Loading…</p>'.repeat(3))
    await buyTea(page)
    await expectTea(page, 1)
    expect(streams).toEqual({ opened: 1, open: 1 })
    await page.evaluate("show(['rum', 'tea', 'coffee'])")
    await expectValue(page, texts, ['0 sold', '1 sold', expect.stringMatching(/^Failed: /)])
    await page.evaluate('show([])')
    await expect.poll(() => streams.open).toBe(0)
  })

  test('a user follows eight links, and a page from the back/forward cache ends at the truth', async () => {
    const { open, streams } = await openSite()
    const page = await open()
    for (let number = 1; number <= 8; number++) {
      await expectTea(page, number - 1)
      await page.click('a', { noWaitAfter: true })
      await expectValue(page, '[location.pathname, typeof client]', [`/page/${number + 1}`, 'function'])
      await buyTea(page)
    }
    await page.evaluate('history.back()')
    await expectValue(page, '[location.pathname, wasCached]', ['/page/8', true])
    await expectTea(page, 8)
    await expect.poll(() => streams.open).toBe(1)
  })

  test('a user opens eight tabs, and the first tab ends at the truth when it is shown again', async () => {
    const { open, streams } = await openSite()
    // Playwright makes every tab visible.
    const setVisibility = (page: Page, value: string) =>
      page.evaluate(`Object.defineProperty(document, 'visibilityState', { value: '${value}', configurable: true })
        document.dispatchEvent(new Event('visibilitychange'))`)
    const pages: Page[] = []
    for (let units = 0; units < 8; units++) {
      const page = await open()
      pages.push(page)
      await expectTea(page, units)
      await setVisibility(page, 'hidden')
      await buyTea(page)
    }
    await expect.poll(() => streams.open).toBe(0)
    await setVisibility(pages[0] as Page, 'visible')
    await expectTea(pages[0] as Page, 8)
  })
})
