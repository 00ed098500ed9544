import { expect, test } from 'vitest'
import { programsOf } from './page.ts'

const page = `# Locks

\`\`\`ts
import { a, b } from 'headrace'
const one = a()
console.log(one) // 1
\`\`\`

\`\`\`ts
// app.ts: a file of its own
import { a } from 'headrace'
\`\`\`

\`\`\`sh
npm install
\`\`\`

\`\`\`ts
import { b, c } from 'headrace'
console.log(one + b(c)) // 3
\`\`\`
`

test("the code blocks of a page form one program that preserves the page's line numbers", () => {
  const [whole] = programsOf(page)
  expect(whole?.text.split('\n').flatMap((line, at) => (line === '' ? [] : [`${at + 1} ${line}`]))).toEqual([
    "4 import { a, b } from 'headrace'",
    '5 const one = a()',
    '6 console.log(one) // 1',
    "19 import { c } from 'headrace'",
    '20 console.log(one + b(c)) // 3',
  ])
  expect(whole?.prints).toEqual(['1', '3'])
})

test('a code block that starts with a file name becomes a separate file', () => {
  expect(programsOf(page).map(({ file }) => file)).toEqual(['page.ts', 'app.ts'])
  expect(programsOf(page)[1]?.text).toContain("import { a } from 'headrace'")
})
