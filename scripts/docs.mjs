/** `npm run docs`: writes the pages and pictures that are generated from the code (see reference.ts). */
import fs from 'node:fs'
import { pages } from './reference.ts'

for (const { file, text } of pages()) {
  if (fs.existsSync(file) && fs.readFileSync(file, 'utf8') === text) continue
  fs.writeFileSync(file, text)
  console.log(`wrote ${file}`)
}
