maxConnections: 20
banner: sale
