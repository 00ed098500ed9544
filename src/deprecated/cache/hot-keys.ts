/** Saves and loads the list of a cache's hot keys. The list is stored as a single entry in the cache's store. */
import type { HotKey } from '../../components/cache/hot-keys.ts'
import type { Tiers } from '../../components/cache/tiers.ts'

/** This key cannot collide with the key of a cached value, because namespace names never contain a space. */
const key = 'hot keys'
const keepMs = 7 * 86_400_000

export async function saveHotKeys(tiers: Tiers, hotKeys: readonly HotKey[]): Promise<void> {
  const store = tiers.storeOf(key)
  if (store === null) return
  const body = Buffer.from(JSON.stringify(hotKeys))
  const request = { key, token: null, version: null, raise: false, body, freshMs: keepMs, keepMs, floorKeepMs: keepMs }
  if ((await store.call((driver) => driver.fill(request))) === null) throw store.unavailableError()
}

export async function loadHotKeys(tiers: Tiers): Promise<HotKey[]> {
  const store = tiers.storeOf(key)
  if (store === null) return []
  const read = await store.call((driver) => driver.read(key))
  if (read === null) throw store.unavailableError()
  return read.entry === null ? [] : (JSON.parse(Buffer.from(read.entry.body).toString()) as HotKey[])
}
