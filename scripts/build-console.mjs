/** Builds the console's pages from `src/tools/console` into `dist/console/files.json`, which maps each file name to its text. */
import fs from 'node:fs'
import { build } from 'rolldown'

const libraries = ['preact', 'uplot']
/** The style sheets, in the order of their precedence. */
const styleSheets = ['theme', 'layout', 'controls', 'charts', 'pages']

const read = (file) => fs.readFileSync(file, 'utf8')

const { output } = await build({
  input: 'src/tools/console/main.tsx',
  platform: 'browser',
  tsconfig: 'src/tools/console/tsconfig.json',
  write: false,
  output: { format: 'es', minify: true, comments: false },
})

const files = {
  'index.html': read('src/tools/console/index.html'),
  'icon.svg': read('src/tools/console/icon.svg'),
  'console.js': `${licenses()}\n${output[0].code}`,
  'console.css': ['node_modules/uplot/dist/uPlot.min.css', ...styleSheets.map((name) => `src/tools/console/styles/${name}.css`)]
    .map(compactStyleSheet)
    .join('\n'),
}
fs.mkdirSync('dist/console', { recursive: true })
fs.writeFileSync('dist/console/files.json', JSON.stringify(files))

function compactStyleSheet(file) {
  return read(file)
    .replace(/\/\*[\s\S]*?\*\//g, '')
    .replace(/\s*\n\s*/g, ' ')
    .replace(/ ?([{};]) ?/g, '$1')
    .replaceAll(': ', ':')
    .replaceAll(';}', '}')
    .replaceAll(', ', ',')
}

/** Both libraries have the MIT license, which asks for their copyright lines and for its text. */
function licenses() {
  const texts = libraries.map((name) => read(`node_modules/${name}/LICENSE`))
  const lines = texts.map((text, index) => `${libraries[index]}: ${/^Copyright.*/m.exec(text)?.[0].trim()}`)
  return `/*! Includes these libraries:\n${lines.join('\n')}\n\n${texts[0].slice(texts[0].indexOf('Permission'))}*/`
}
