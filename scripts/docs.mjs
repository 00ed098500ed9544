/** `npm run docs`: writes the pages and pictures that are generated from the code (see reference.ts). */
import fs from 'node:fs'
import { createJiti } from 'jiti'

/** @type {typeof import('./reference.ts')} */
const { pages } = await createJiti(import.meta.url).import('./reference.ts')
for (const { file, text } of pages()) {
  if (fs.existsSync(file) && fs.readFileSync(file, 'utf8') === text) continue
  fs.writeFileSync(file, text)
  console.log(`wrote ${file}`)
}
