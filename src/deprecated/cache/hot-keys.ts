/** The hot keys of a cache, kept as one entry of its store. */
import type { HotKey } from '../../cache/hot-keys.ts'
import type { Tiers } from '../../cache/tiers.ts'

/** No namespace has a space in its name, so this is the key of no value. */
const key = 'hot keys'
const keepMs = 7 * 86_400_000

export async function saveHotKeys(tiers: Tiers, hotKeys: readonly HotKey[]): Promise<void> {
  const store = tiers.storeOf(key)
  if (store === null) return
  const body = Buffer.from(JSON.stringify(hotKeys))
  const request = { key, token: null, version: null, raise: false, body, freshMs: keepMs, keepMs, floorKeepMs: keepMs }
  if ((await store.call((driver) => driver.fill(request))) === null) throw store.unavailable()
}

export async function loadHotKeys(tiers: Tiers): Promise<HotKey[]> {
  const store = tiers.storeOf(key)
  if (store === null) return []
  const read = await store.call((driver) => driver.read(key))
  if (read === null) throw store.unavailable()
  return read.entry === null ? [] : (JSON.parse(Buffer.from(read.entry.body).toString()) as HotKey[])
}
