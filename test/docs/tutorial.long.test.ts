/** Follows the tutorial as printed, with its terminals and a browser. */
import { readFileSync } from 'node:fs'
import path from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { freePort, serverMissing } from '../support/dev-servers/servers.ts'
import { openTab, startBrowser, type Tab } from '../console/browser.ts'
import { skipSuffix } from '../crash/disk.ts'
import { root } from '../structure/tree.ts'
import { temporaryFolder } from '../support/apps.ts'
import { installingEnvironment } from '../support/certificate-authorities.ts'
import { newDatabase } from '../support/shared-servers.ts'
import { installMsMax } from './installed-app.ts'
import { TutorialReader } from './tutorial-reader.ts'

const missing = serverMissing('postgres') ?? serverMissing('chromium')

const seeSeat = ({ page }: Tab, text: string): Promise<void> => page.getByText(text, { exact: true }).waitFor()

/** Opens the page with free ports, a temporary folder and a new database in place of the printed ones. */
async function openTutorial(): Promise<{ reader: TutorialReader; url: string }> {
  const ports: Record<string, number> = { 8080: await freePort(), 8081: await freePort(), 4000: await freePort() }
  const url = `http://127.0.0.1:${ports[8080]}`
  const project = path.join(temporaryFolder(), 'tickets')
  const page = readFileSync(path.join(root, 'docs/start/tutorial.md'), 'utf8')
    .replace(/\b(?:8080|8081|4000)\b/g, (port) => String(ports[port]))
    .replace(/postgres:\/\/\S+/g, `'${await newDatabase('postgres')}'`)
    .replaceAll('../tickets\n', `'${project}'\n`)
    // The repository is already built, and other tests are using that build.
    .replace('npm run build\n', '')
    .replace('headrace console', 'headrace console --print')
  const environment = { NO_COLOR: '1', HEADRACE_PORT: String(ports[8080]), HEADRACE_URL: url, SERVICES_PORT: String(ports[4000]) }
  const reader = new TutorialReader(page, { clone: root, project }, { ...installingEnvironment(), ...environment })
  onTestFinished(() => reader.close())
  return { reader, url }
}

test.skipIf(missing !== null)(
  `the tutorial leads from the first command to a redriven payment${skipSuffix(missing)}`,
  async () => {
    const { reader, url } = await openTutorial()
    await reader.followUntil('Watch the page fill up')
    const browser = await startBrowser()
    onTestFinished(() => browser.close())
    const map = await openTab(browser, `${url}/seats`)
    await seeSeat(map, '2 sold')
    await seeSeat(map, '40 free')
    expect(await reader.followUntil('38 committed commands')).toMatch(/\b38 committed|committed +38\b/)
    await seeSeat(map, '40 held')

    await reader.followUntil('Reload the page')
    await map.page.reload()
    await seeSeat(map, '2 free')
    await reader.followUntil('Seat 3 turns yellow')
    await seeSeat(map, '3 held')
    await reader.followUntil('seat 3 in green')
    await map.page.reload()
    await seeSeat(map, '3 sold')

    const [link = ''] = /^http\S+/m.exec(await reader.followUntil('If no browser opens')) ?? []
    await seeSeat(map, '4 paying')
    const { page } = await openTab(browser, link)
    await page.getByRole('link', { name: 'Needs attention' }).click()
    await page.getByText('ECONNREFUSED').first().waitFor()
    await reader.followUntil('Choose **Redrive**')
    await page.getByRole('button', { name: 'Redrive' }).click()
    await page.getByRole('dialog').getByRole('button', { name: 'Redrive' }).click()
    await reader.followUntil('## Where to go next')
    await seeSeat(map, '4 sold')
  },
  installMsMax,
)
