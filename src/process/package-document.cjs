/** Exports Headrace's package.json. A bundler copies the content into the bundle, so a bundled app also knows the version. */
exports.packageDocument = require('../../package.json')
