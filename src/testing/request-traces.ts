/** Made-up streams of requests, for the tests of caches and their bench. A request is the number of a key. */
import { createRandom } from '../std/random.ts'

/** Key i is asked for with a weight of 1 / (i + 1)^exponent. */
export function zipf(seed: number, keys: number, exponent: number, requests: number): Uint32Array {
  const draw = zipfSampler(seed, keys, exponent)
  return Uint32Array.from({ length: requests }, draw)
}

/** Zipf, and a run through keys that are asked for once and never again, after every so many requests. */
export function zipfWithScans(seed: number, keys: number, exponent: number, requests: number): Uint32Array {
  const draw = zipfSampler(seed, keys, exponent)
  const period = Math.max(10, Math.floor(keys / 2))
  const scan = Math.floor(period / 4)
  let next = keys
  return Uint32Array.from({ length: requests }, (_, index) => (index % period < scan ? next++ : draw()))
}

/** Zipf over a set whose hot keys change: every so many requests all ranks move on to other keys. */
export function shifting(seed: number, keys: number, exponent: number, requests: number, shifts = 10): Uint32Array {
  const draw = zipfSampler(seed, keys, exponent)
  const period = Math.ceil(requests / shifts)
  const step = Math.floor(keys / shifts)
  return Uint32Array.from({ length: requests }, (_, index) => (draw() + Math.floor(index / period) * step) % keys)
}

function zipfSampler(seed: number, keys: number, exponent: number): () => number {
  const random = createRandom(seed)
  const sums = new Float64Array(keys)
  let sum = 0
  for (let key = 0; key < keys; key++) {
    sum += 1 / (key + 1) ** exponent
    sums[key] = sum
  }
  return () => {
    const target = random.next() * sum
    let low = 0
    let high = keys - 1
    while (low < high) {
      const middle = (low + high) >> 1
      if ((sums[middle] as number) > target) high = middle
      else low = middle + 1
    }
    return low
  }
}
